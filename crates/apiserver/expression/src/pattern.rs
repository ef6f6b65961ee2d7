//! Regular expressions in Go's syntax. Matching takes linear time.

use crate::Error;
use crate::alphabet::Reduced;
use regex::{Regex, RegexBuilder};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

pub const SOURCE_BYTES_MAX: usize = 10_000;
const COMPILED_BYTES_MAX: usize = 2 << 20;
const CACHED_MAX: usize = 64;
/// About a millisecond.
const COMPILE_COST: usize = 10_000;

fn is_repetition(after_brace: &str) -> bool {
    after_brace.split_once('}').is_some_and(|(inside, _)| {
        inside.starts_with(|c: char| c.is_ascii_digit())
            && inside.bytes().all(|byte| byte.is_ascii_digit() || byte == b',')
    })
}

/// Go's classes are ASCII, and it takes some characters literally that the `regex` crate does not.
fn translate(source: &str) -> String {
    let (mut out, mut rest, mut in_class) = (String::new(), source, false);
    while let Some(first) = rest.chars().next() {
        let after = &rest[first.len_utf8()..];
        let until = |end: &str| rest.find(end).map_or(rest.len(), |at| at + end.len());
        let (replacement, length): (Option<String>, usize) = match (first, after.chars().next()) {
            ('\\', Some(letter @ ('d' | 'D' | 'w' | 'W' | 's' | 'S'))) => {
                let name = if "dD".contains(letter) {
                    "digit"
                } else if "wW".contains(letter) {
                    "word"
                } else {
                    "space"
                };
                let class = format!("[:{}{name}:]", if letter.is_uppercase() { "^" } else { "" });
                (Some(if in_class { class } else { format!("[{class}]") }), 2)
            }
            ('\\', Some('Q')) => (Some(regex::escape(rest[2..until("\\E")].trim_end_matches("\\E"))), until("\\E")),
            ('\\', Some(literal @ ('<' | '>'))) => (Some(literal.into()), 2),
            ('\\', Some(letter @ ('p' | 'P'))) if after[1..].starts_with("{^") => {
                let negated = if letter == 'p' { 'P' } else { 'p' };
                (Some(format!("\\{negated}{{{}", &rest[4..until("}")])), until("}"))
            }
            ('\\', Some('p' | 'P' | 'x')) if after[1..].starts_with('{') => (None, until("}")),
            ('\\', Some(next)) => (None, 1 + next.len_utf8()),
            ('[', Some(':')) if in_class && rest.contains(":]") => (None, until(":]")),
            ('[' | '&' | '~', _) if in_class => (Some(format!("\\{first}")), 1),
            ('{', _) if !in_class && !is_repetition(after) => (Some("\\{".into()), 1),
            ('[', _) => {
                in_class = true;
                (None, ["[^]", "[]"].iter().find(|start| rest.starts_with(**start)).map_or(1, |start| start.len()))
            }
            _ => {
                in_class &= first != ']';
                (None, first.len_utf8())
            }
        };
        out.push_str(replacement.as_deref().unwrap_or(&rest[..length]));
        rest = &rest[length..];
    }
    out
}

/// A compiled regular expression.
#[derive(Debug)]
pub enum Pattern {
    Plain(Regex),
    Reduced(Reduced),
}

impl Pattern {
    /// Whether it matches any part of the text.
    pub fn is_match(&self, text: &str) -> bool {
        match self {
            Pattern::Plain(regex) => regex.is_match(text),
            Pattern::Reduced(reduced) => reduced.is_match(text),
        }
    }

    /// The first matches.
    pub(crate) fn find<'a>(&self, text: &'a str, limit: usize) -> Vec<&'a str> {
        match self {
            Pattern::Plain(regex) => regex.find_iter(text).take(limit).map(|found| found.as_str()).collect(),
            Pattern::Reduced(reduced) => reduced.find(text, limit),
        }
    }
}

pub fn compile(source: &str) -> Result<Pattern, String> {
    if source.len() > SOURCE_BYTES_MAX {
        return Err(format!("the regular expression is longer than {SOURCE_BYTES_MAX} bytes"));
    }
    let source = translate(source);
    let error = match RegexBuilder::new(&source).octal(true).size_limit(COMPILED_BYTES_MAX).build() {
        Ok(regex) => return Ok(Pattern::Plain(regex)),
        Err(error) => error,
    };
    let reduced = Reduced::new(&source, COMPILED_BYTES_MAX).map(Pattern::Reduced);
    reduced.ok_or_else(|| error.to_string().lines().last().unwrap_or_default().into())
}

pub(crate) fn cached(source: &str, charge: impl FnOnce(usize) -> Result<(), Error>) -> Result<Arc<Pattern>, Error> {
    thread_local!(static CACHE: RefCell<BTreeMap<String, Arc<Pattern>>> = RefCell::default());
    CACHE.with_borrow_mut(|cache| {
        if !cache.contains_key(source) {
            charge(COMPILE_COST)?;
            if cache.len() == CACHED_MAX {
                cache.clear();
            }
            cache.insert(source.into(), Arc::new(compile(source).map_err(Error::Failed)?));
        }
        Ok(cache[source].clone())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_mean_what_they_mean_in_go() {
        for (source, yes, no) in [
            (r"^\w{1,253}$", "a_1", "\u{e9}"),
            (r"^[^\s[]+$", "a", "a["),
            (r"^{{\d}}$", "{{1}}", "1"),
            (r"^[a&&b]\Q.*\E$", "&.*", "ab"),
            (r"^\p{^L}$", "1", "a"),
            (r"^[]a]\pL\p{Lu}$", "]aB", "]ab"),
        ] {
            assert_eq!([yes, no].map(|text| compile(source).unwrap().is_match(text)), [true, false], "{source}");
        }
        assert!(compile("(?=a)").is_err() && compile("((a{999}){999}){999}").is_err());
    }

    #[test]
    fn octal_escapes_are_characters() {
        assert!(compile(r"^a\012\101$").unwrap().is_match("a\nA"));
    }

    #[test]
    fn a_unicode_class_can_be_repeated_many_times() {
        let tag = compile(r"^([\p{L}\p{Z}\p{N}_.:/=+\-@]{0,256})$").unwrap();
        let texts = ["gr\u{fc}n 7:\u{4e16}", "a!", "\u{1f600}", &"\u{e9}".repeat(256), &"\u{e9}".repeat(257)];
        assert_eq!(texts.map(|text| tag.is_match(text)), [true, false, false, true, false]);
        assert_eq!(compile(r"\p{L}{2,500}").unwrap().find("1 \u{e9}t\u{e9} x ab", 9), ["\u{e9}t\u{e9}", "ab"]);
    }
}
