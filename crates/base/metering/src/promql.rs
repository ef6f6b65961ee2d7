//! Restricts a PromQL query to the series of one namespace.
//!
//! Every selector gets a label matcher. This needs only tokens: a name is a metric unless it is a function, a keyword
//! or part of a list of labels. A name that Prometheus could read either way is rejected.
//!
//! Rules: prometheus.io/docs/prometheus/latest/querying/basics.

use objects::Value;
use objects::monitoring::Settings;
use objects::views::HorizontalPodAutoscaler;

/// A list of labels follows these.
const GROUPINGS: [&str; 6] = ["by", "without", "on", "ignoring", "group_left", "group_right"];
/// These follow an operand. Where an operand is expected, Prometheus reads some of them as a metric.
const OPERATORS: [&str; 5] = ["and", "or", "unless", "atan2", "offset"];

/// The query that is sent for a metric of an autoscaler.
pub fn query(settings: &Settings, autoscaler: &Value, metric: &Value) -> Result<String, String> {
    let query = objects::kinds::autoscaler::query(autoscaler, metric)?;
    let namespace = HorizontalPodAutoscaler::of(autoscaler).namespace();
    if settings.unrestricted.iter().any(|name| name == namespace) {
        return Ok(query);
    }
    restrict(&query, namespace)
}

fn is_name_character(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_' || c == ':'
}

/// The length of the token at the start of `text`, which is not empty: a string, a comment, a word or one character.
fn token_length(text: &str) -> Result<usize, String> {
    let mut characters = text.char_indices();
    let first = characters.next().map_or(' ', |(_, c)| c);
    match first {
        '"' | '\'' | '`' => {
            while let Some((at, c)) = characters.next() {
                if c == first {
                    return Ok(at + 1);
                }
                if c == '\\' && first != '`' {
                    characters.next();
                }
            }
            Err("a string is not closed".into())
        }
        '#' => Ok(text.find(['\n', '\r']).unwrap_or(text.len())),
        '0'..='9' => Ok(text.find(|c: char| !c.is_ascii_alphanumeric() && c != '.').unwrap_or(text.len())),
        _ if is_name_character(first) => Ok(text.find(|c| !is_name_character(c)).unwrap_or(text.len())),
        _ => Ok(first.len_utf8()),
    }
}

/// The tokens without comments. Spaces are tokens too.
fn tokens(mut query: &str) -> Result<Vec<&str>, String> {
    let mut tokens = Vec::new();
    while !query.is_empty() {
        let (token, rest) = query.split_at(token_length(query)?);
        tokens.push(if token.starts_with('#') || token.trim().is_empty() { " " } else { token });
        query = rest;
    }
    Ok(tokens)
}

/// Whether a token can be the last one of an operand.
fn ends_operand(token: &str) -> bool {
    token.starts_with([')', ']', '}', '"', '\'', '`']) || token.starts_with(|c: char| c.is_ascii_digit())
}

/// Adds a matcher to each selector, so that it selects only series whose label `namespace` is this one or is absent.
pub fn restrict(query: &str, namespace: &str) -> Result<String, String> {
    let matcher = format!("namespace=~\"{namespace}|\"");
    let (tokens, mut out) = (tokens(query)?, String::new());
    // `closer` ends the list of labels or matchers that the token is in.
    let (mut closer, mut follows_operand) = (None, false);
    for (i, token) in tokens.iter().copied().enumerate() {
        out.push_str(token);
        if token == " " {
            continue;
        }
        if let Some(expected) = closer {
            if token == expected {
                closer = None;
            } else if expected == "}" && token.eq_ignore_ascii_case("or") {
                // In some dialects of PromQL it starts a second list of matchers.
                return Err("\"or\" is not supported between braces".into());
            }
            continue;
        }
        let next = tokens[i + 1..].iter().copied().find(|token| *token != " ").unwrap_or("");
        let word = token.to_ascii_lowercase();
        if token == "{" {
            out.push_str(&format!("{matcher},"));
            (closer, follows_operand) = (Some("}"), true);
        } else if token == "[" {
            (closer, follows_operand) = (Some("]"), true);
        } else if !token.starts_with(|c: char| is_name_character(c) && !c.is_ascii_digit()) {
            follows_operand = ends_operand(token);
        } else if GROUPINGS.contains(&word.as_str()) && next == "(" {
            // After `by` and `without` comes an operator or the arguments. After the others comes an operand.
            (closer, follows_operand) = (Some(")"), ["by", "without"].contains(&word.as_str()));
        } else if OPERATORS.contains(&word.as_str()) && follows_operand {
            follows_operand = false;
        } else if OPERATORS.contains(&word.as_str()) || ["by", "without"].contains(&word.as_str()) {
            return Err(format!("{token:?} cannot be the name of a metric; write {{__name__={token:?}}}"));
        } else if ["inf", "nan"].contains(&word.as_str()) {
            follows_operand = true;
        } else if ["bool", "group_left", "group_right"].contains(&word.as_str()) {
            follows_operand = false;
        } else if next == "(" || next == "{" || ["by", "without"].contains(&next.to_ascii_lowercase().as_str()) {
            // A function, an aggregation, or a metric whose braces get the matcher.
            follows_operand = false;
        } else {
            out.push_str(&format!("{{{matcher}}}"));
            follows_operand = true;
        }
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_selector_gets_the_matcher() {
        for (query, expected) in [
            ("up", "up{M}"),
            (r#"sum(queue{name="a}b"})"#, r#"sum(queue{M,name="a}b"})"#),
            (r#"{__name__=~".+"}"#, r#"{M,__name__=~".+"}"#),
            (
                "sum by (pod) (rate(a:b[5m:1m] offset 1h)) or vector(0)",
                "sum by (pod) (rate(a:b{M}[5m:1m] offset 1h)) or vector(0)",
            ),
            ("a / on(x) group_left(y) b > bool 1e3", "a{M} / on(x) group_left(y) b{M} > bool 1e3"),
            ("sum(a) without (x) AND b", "sum(a{M}) without (x) AND b{M}"),
            ("a # \"\n+ b # \"", "a{M}   + b{M}  "),
            (r#"label_replace(a, `\`, "\"", 'b', "") + sum"#, r#"label_replace(a{M}, `\`, "\"", 'b', "") + sum{M}"#),
        ] {
            assert_eq!(restrict(query, "n").unwrap(), expected.replace("{M", r#"{namespace=~"n|""#), "{query}");
        }
        for query in ["or", "a + offset", "sum(by)", "a{b=\"", "a and on() unless", "a{b='c' or d='e'}"] {
            assert!(restrict(query, "n").is_err(), "{query}");
        }
    }
}
