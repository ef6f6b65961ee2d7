//! Rewrites the parts of an expression that the parser misreads: escapes and long quotes in literals, negative
//! hexadecimal numbers, and repeated `!` and `-`.

use std::fmt::Write;

/// The value of the escape after a backslash, whether it is a code point, and its length.
fn escape(text: &str) -> Option<(u32, bool, usize)> {
    let first = text.chars().next()?;
    let (digits, radix) = match first {
        'x' | 'X' => (1..3, 16),
        'u' => (1..5, 16),
        'U' => (1..9, 16),
        '0'..='3' => (0..3, 8),
        '\\' | '?' | '"' | '\'' | '`' => return Some((first.into(), false, 1)),
        // In ASCII these follow each other, from the bell to the carriage return.
        _ => return "abtnvfr".find(first).map(|at| (7 + at as u32, false, 1)),
    };
    let code = u32::from_str_radix(text.get(digits.clone()).filter(|digits| !digits.starts_with('+'))?, radix).ok()?;
    Some((code, ['u', 'U'].contains(&first), digits.end))
}

/// Reads a literal from its opening quote. Returns it in a form that the parser reads correctly, and the rest of the text.
fn literal<'a>(prefix: &str, text: &'a str) -> Option<(String, &'a str)> {
    let (is_raw, is_bytes) = (prefix.contains(['r', 'R']), prefix.contains(['b', 'B']));
    let quote = ["'''", "\"\"\"", "'", "\""].into_iter().find(|quote| text.starts_with(quote))?;
    let (mut out, mut rest) = (String::from(if is_bytes { "b'" } else { "'" }), &text[quote.len()..]);
    while !rest.starts_with(quote) {
        let first = rest.chars().next().filter(|c| quote.len() == 3 || !['\n', '\r'].contains(c))?;
        rest = &rest[first.len_utf8()..];
        let mut code = u32::from(first);
        if first == '\\' && !is_raw {
            let (value, _, length) = escape(rest).filter(|(_, is_code_point, _)| !(is_bytes && *is_code_point))?;
            (code, rest) = (value, &rest[length..]);
        } else if !first.is_control() && !['\\', '\'', '"'].contains(&first) {
            out.push(first);
            continue;
        }
        if is_bytes { write!(out, "\\x{code:02x}") } else { write!(out, "\\U{code:08x}") }.ok()?;
    }
    Some((out + "'", &rest[quote.len()..]))
}

/// Follows the brackets outside literals. The parser's error recovery takes memory for each pair of open brackets.
#[derive(Default)]
struct Brackets(usize);

impl Brackets {
    fn read(&mut self, character: char) -> Result<(), String> {
        match character {
            '(' | '[' | '{' => self.0 += 1,
            ')' | ']' | '}' => self.0 = self.0.saturating_sub(1),
            _ => {}
        }
        if self.0 > crate::DEPTH_MAX {
            return Err(format!("the expression is nested deeper than {} levels", crate::DEPTH_MAX));
        }
        Ok(())
    }
}

pub(crate) fn normalized(source: &str) -> Result<String, String> {
    let is_word = |c: char| c == '_' || c.is_ascii_alphanumeric();
    let (mut out, mut rest, mut brackets) = (String::new(), source, Brackets::default());
    while let Some(first) = rest.chars().next() {
        let (word, after) = rest.split_at(rest.find(|c| !is_word(c)).unwrap_or(rest.len()));
        let is_prefix = ["", "b", "r", "br"].iter().any(|prefix| word.eq_ignore_ascii_case(prefix));
        if is_prefix && after.starts_with(['\'', '"']) {
            let text;
            (text, rest) =
                literal(word, after).ok_or("Syntax error: a string is not terminated, or has an invalid escape")?;
            out += &text;
        } else if !word.is_empty() {
            let hexadecimal = word.strip_prefix("0x").and_then(|digits| u64::from_str_radix(digits, 16).ok());
            out += &hexadecimal.map_or_else(|| word.into(), |number| number.to_string());
            rest = after;
        } else if rest.starts_with("//") {
            rest = &rest[rest.find('\n').unwrap_or(rest.len())..];
        } else {
            rest = &rest[first.len_utf8()..];
            brackets.read(first)?;
            let before = out.trim_end().strip_suffix(first).filter(|_| ['!', '-'].contains(&first));
            let follows_operand = |text: &&str| text.trim_end().ends_with(|c| is_word(c) || ")]}'".contains(c));
            // Two unary operators cancel each other.
            match before.filter(|text| !follows_operand(text) && !rest.starts_with('=')) {
                Some(text) => out.truncate(text.len()),
                None => out.push(first),
            }
        }
    }
    Ok(out)
}
