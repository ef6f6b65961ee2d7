//! Text with nginx variables, such as `https://$host$request_uri`.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Each variable can expand to the size of a request's head.
const VARIABLES_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Variable {
    /// A group of the path's regular expression.
    Capture(usize),
    Scheme,
    /// Without the port.
    Host,
    Method,
    RequestUri,
    EscapedRequestUri,
    Path,
    Query,
    ClientAddress,
    Header(String),
    Cookie(String),
    /// A parameter of the query.
    Argument(String),
    /// `?` if there is a query.
    QueryMark,
    ServiceName,
}

impl Serialize for Variable {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Variable::serialize(self, serializer)
    }
}

/// Masters of feature level 6 send three variants as headers with impossible names, and a worker stores its feed.
impl<'de> Deserialize<'de> for Variable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Variable, D::Error> {
        let sent = Variable::deserialize(deserializer)?;
        let Variable::Header(name) = &sent else { return Ok(sent) };
        Ok(match name.as_str() {
            ":query-mark" => Variable::QueryMark,
            ":service" => Variable::ServiceName,
            _ if let Some(argument) = name.strip_prefix('?') => Variable::Argument(argument.into()),
            _ => sent,
        })
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Part {
    Text(String),
    Variable(Variable),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Template(Vec<Part>);

fn variable(name: &str) -> Option<Variable> {
    Some(match name {
        "scheme" | "pass_access_scheme" => Variable::Scheme,
        "host" | "server_name" => Variable::Host,
        "best_http_host" => Variable::Header("host".into()),
        "request_method" => Variable::Method,
        "request_uri" => Variable::RequestUri,
        "escaped_request_uri" => Variable::EscapedRequestUri,
        "uri" => Variable::Path,
        "args" | "query_string" => Variable::Query,
        "remote_addr" | "binary_remote_addr" => Variable::ClientAddress,
        "is_args" => Variable::QueryMark,
        "service_name" => Variable::ServiceName,
        "req_id" | "request_id" => Variable::Header("x-request-id".into()),
        _ if let Some(argument) = name.strip_prefix("arg_") => Variable::Argument(argument.into()),
        _ if let Some(header) = name.strip_prefix("http_") => Variable::Header(header.replace('_', "-")),
        _ if let Some(cookie) = name.strip_prefix("cookie_") => Variable::Cookie(cookie.into()),
        _ => Variable::Capture(name.parse().ok().filter(|group| *group <= 9)?),
    })
}

/// The name of the variable at the start of the text after a `$`, and the rest.
fn split_name(text: &str) -> Option<(&str, &str)> {
    if let Some(braced) = text.strip_prefix('{') {
        return braced.split_once('}');
    }
    if text.starts_with(|first: char| first.is_ascii_digit()) {
        return Some(text.split_at(1));
    }
    Some(text.split_at(text.find(|one: char| !one.is_ascii_alphanumeric() && one != '_').unwrap_or(text.len())))
}

/// Replaces the variables whose values are the same for every request, which are given as (name, value).
pub(crate) fn with_constants(text: &str, constants: &[(&str, &str)]) -> String {
    if text.matches('$').count() > VARIABLES_MAX {
        return text.into();
    }
    let mut pieces = text.split('$').peekable();
    let mut result = pieces.next().unwrap_or("").to_string();
    while let Some(piece) = pieces.next() {
        let (name, tail) = split_name(piece).unwrap_or(("", piece));
        match constants.iter().find(|(known, _)| *known == name) {
            Some((_, value)) => result.extend([*value, tail]),
            // The braces keep a following value out of this name.
            None if tail.is_empty() && pieces.peek().is_some() => result.extend(["${", name, "}"]),
            None => result.extend(["$", piece]),
        }
    }
    result
}

impl Template {
    /// The error says what is wrong with the text.
    pub fn parse(text: &str) -> Result<Template, String> {
        if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("must be ASCII without spaces".into());
        }
        if text.matches('$').count() > VARIABLES_MAX {
            return Err(format!("has more than {VARIABLES_MAX} variables"));
        }
        let (mut parts, mut rest) = (Vec::new(), text);
        while let Some((before, after)) = rest.split_once('$') {
            let (name, tail) = split_name(after).ok_or("has an unclosed ${")?;
            let found = variable(name).ok_or_else(|| format!("has the unsupported variable ${name}"))?;
            parts.extend([Part::Text(before.into()), Part::Variable(found)]);
            rest = tail;
        }
        parts.push(Part::Text(rest.into()));
        Ok(Template(parts))
    }

    pub fn variables(&self) -> impl Iterator<Item = &Variable> {
        self.0.iter().filter_map(|part| if let Part::Variable(variable) = part { Some(variable) } else { None })
    }

    /// Whether the template has no variables, and is this text.
    pub fn is_text(&self, text: &str) -> bool {
        matches!(&self.0[..], [Part::Text(own)] if own == text)
    }

    /// `append` adds the value of a variable to the result. Values are never expanded again.
    pub fn expand(&self, mut append: impl FnMut(&Variable, &mut String)) -> String {
        let mut text = String::new();
        for part in &self.0 {
            match part {
                Part::Text(literal) => text.push_str(literal),
                Part::Variable(variable) => append(variable, &mut text),
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_end_where_nginx_ends_them() {
        let template = Template::parse("/$12${host}x$http_x_y/").unwrap();
        let expanded = template.expand(|variable, text| text.push_str(&format!("<{variable:?}>")));
        assert_eq!(expanded, "/<Capture(1)>2<Host>x<Header(\"x-y\")>/");
        for text in ["$", "${host", "$unknown", "a b", "a\r\nb"] {
            assert!(Template::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn constants_are_replaced_and_other_variables_stay() {
        let replaced = with_constants("$host$namespace.${namespace}x/$namespaces$uri", &[("namespace", "shop")]);
        assert_eq!(replaced, "${host}shop.shopx/${namespaces}$uri");
    }

    #[test]
    fn variables_are_read_in_the_form_of_level_6_too() {
        let sent = r#"[{"Header": "?a"}, {"Header": ":query-mark"}, {"Header": ":service"}]"#;
        let expected = [Variable::Argument("a".into()), Variable::QueryMark, Variable::ServiceName];
        assert_eq!(serde_json::from_str::<Vec<Variable>>(sent).unwrap(), expected);
        let current = serde_json::to_string(&expected).unwrap();
        assert_eq!(serde_json::from_str::<Vec<Variable>>(&current).unwrap(), expected);
    }
}
