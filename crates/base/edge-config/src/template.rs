//! Text with nginx variables, such as `https://$host$request_uri`.

use serde::{Deserialize, Serialize};

/// Each variable can expand to the size of a request's head.
const VARIABLES_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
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
        _ if let Some(header) = name.strip_prefix("http_") => Variable::Header(header.replace('_', "-")),
        _ if let Some(cookie) = name.strip_prefix("cookie_") => Variable::Cookie(cookie.into()),
        _ => Variable::Capture(name.parse().ok().filter(|group| *group <= 9)?),
    })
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
            let (name, tail) = if let Some(braced) = after.strip_prefix('{') {
                braced.split_once('}').ok_or("has an unclosed ${")?
            } else if after.starts_with(|first: char| first.is_ascii_digit()) {
                after.split_at(1)
            } else {
                after
                    .split_at(after.find(|one: char| !one.is_ascii_alphanumeric() && one != '_').unwrap_or(after.len()))
            };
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
}
