//! Regular expressions from users. They match in linear time, and are compiled once.

use regex::bytes::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};
use std::sync::OnceLock;

const SOURCE_BYTES_MAX: usize = 4_096;
const COMPILED_BYTES_MAX: usize = 256 << 10;

/// A value that is derived from the fields next to it on first use. Comparisons ignore it.
#[derive(Clone, Debug)]
pub struct Cached<T>(pub OnceLock<T>);

impl<T> Default for Cached<T> {
    fn default() -> Cached<T> {
        Cached(OnceLock::new())
    }
}

impl<T> PartialEq for Cached<T> {
    fn eq(&self, _: &Cached<T>) -> bool {
        true
    }
}

/// A regular expression in RE2 syntax.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Pattern {
    source: String,
    #[serde(skip)]
    compiled: Cached<Option<Regex>>,
}

impl Pattern {
    /// Matches anywhere in a text.
    pub fn new(source: &str) -> Pattern {
        Pattern { source: source.into(), compiled: Cached::default() }
    }

    /// Matches a complete text.
    pub fn complete(source: &str) -> Pattern {
        Pattern::new(&format!("^(?:{source})$"))
    }

    /// Matches the start of a path in any letter case, as a location of ingress-nginx does.
    pub fn location(source: &str) -> Pattern {
        Pattern::new(&format!("(?is)^(?:{source})"))
    }

    /// The source of a pattern that matches exactly this text.
    pub fn escape(text: &str) -> String {
        regex::escape(text)
    }

    /// `None` if the pattern is invalid or too large.
    pub fn regex(&self) -> Option<&Regex> {
        let compile = || {
            if self.source.len() > SOURCE_BYTES_MAX {
                return None;
            }
            let mut builder = RegexBuilder::new(&self.source);
            builder.unicode(false).size_limit(COMPILED_BYTES_MAX).dfa_size_limit(COMPILED_BYTES_MAX).build().ok()
        };
        self.compiled.0.get_or_init(compile).as_ref()
    }

    pub fn is_valid(&self) -> bool {
        self.regex().is_some()
    }

    pub fn is_match(&self, text: &[u8]) -> bool {
        self.regex().is_some_and(|regex| regex.is_match(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn look_arounds_and_huge_patterns_are_invalid() {
        assert!(Pattern::location("/api(/|$)(.*)").is_match(b"/API/users"));
        assert!(!Pattern::complete("a|b").is_match(b"ab"));
        for source in ["/(?!api)", "(a{1000}){1000}", "(", &"a".repeat(5_000)] {
            assert!(!Pattern::new(source).is_valid(), "{source}");
        }
    }
}
