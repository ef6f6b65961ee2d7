//! Matches a pattern over a reduced alphabet, in which a Unicode class costs as little as an ASCII one.
//!
//! As an automaton over UTF-8, `\p{L}{1,256}` takes megabytes. Here each ASCII character stands for itself, and all other
//! characters that the pattern cannot tell apart share one byte.

use regex_automata::meta::Regex;
use regex_syntax::hir::{
    Class, ClassBytes, ClassBytesRange, ClassUnicode, ClassUnicodeRange, Hir, HirKind, Look, Repetition,
};
use std::collections::BTreeSet;

/// Distinct classes and literals with characters beyond ASCII. Each is one bit of a signature.
const CLASSES_MAX: usize = 64;
const FIRST_SYMBOL: u8 = 0x80;

#[derive(Debug)]
pub struct Reduced {
    regex: Regex,
    /// The first character of each run of characters that share a symbol, in order.
    runs: Vec<(char, u8)>,
}

fn contains(class: &ClassUnicode, c: char) -> bool {
    let ranges = class.ranges();
    ranges.get(ranges.partition_point(|range| range.end() < c)).is_some_and(|range| range.start() <= c)
}

/// `None` if there are too many.
fn collect(hir: &Hir, classes: &mut Vec<ClassUnicode>) -> Option<()> {
    let own: Vec<ClassUnicode> = match hir.kind() {
        HirKind::Literal(literal) => {
            let text = str::from_utf8(&literal.0).ok()?;
            text.chars().map(|c| ClassUnicode::new([ClassUnicodeRange::new(c, c)])).collect()
        }
        HirKind::Class(Class::Unicode(class)) => vec![class.clone()],
        other => return other.subs().iter().try_for_each(|inner| collect(inner, classes)),
    };
    for class in own {
        if !class.is_ascii() && !classes.contains(&class) {
            classes.push(class);
        }
        if classes.len() > CLASSES_MAX {
            return None;
        }
    }
    Some(())
}

fn runs_of(classes: &[ClassUnicode]) -> Option<Vec<(char, u8)>> {
    let mut starts = BTreeSet::from([char::from(FIRST_SYMBOL)]);
    for range in classes.iter().flat_map(ClassUnicode::ranges) {
        starts.insert(range.start());
        starts.extend((range.end()..=char::MAX).nth(1));
    }
    let (mut signatures, mut runs) = (Vec::new(), Vec::new());
    for start in starts.into_iter().filter(|start| !start.is_ascii()) {
        let signature = classes.iter().fold(0_u64, |bits, class| (bits << 1) | u64::from(contains(class, start)));
        let index = signatures.iter().position(|known| *known == signature).unwrap_or(signatures.len());
        if index == signatures.len() {
            signatures.push(signature);
        }
        runs.push((start, u8::try_from(index).ok()?.checked_add(FIRST_SYMBOL)?));
    }
    Some(runs)
}

fn symbols(text: &str, runs: &[(char, u8)]) -> Vec<u8> {
    let symbol = |c: char| match runs.partition_point(|(start, _)| *start <= c).checked_sub(1) {
        Some(run) => runs[run].1,
        None => c as u8,
    };
    text.chars().map(symbol).collect()
}

fn translated(hir: &Hir, runs: &[(char, u8)]) -> Hir {
    let all = |inner: &[Hir]| inner.iter().map(|inner| translated(inner, runs)).collect();
    match hir.kind() {
        HirKind::Literal(literal) => Hir::literal(symbols(&String::from_utf8_lossy(&literal.0), runs)),
        HirKind::Class(Class::Unicode(class)) => {
            let ascii = (0..FIRST_SYMBOL).map(|byte| (char::from(byte), byte));
            let members = ascii.chain(runs.iter().copied()).filter(|(c, _)| contains(class, *c));
            Hir::class(Class::Bytes(ClassBytes::new(members.map(|(_, byte)| ClassBytesRange::new(byte, byte)))))
        }
        HirKind::Look(Look::WordUnicode) => Hir::look(Look::WordAscii),
        HirKind::Look(Look::WordUnicodeNegate) => Hir::look(Look::WordAsciiNegate),
        HirKind::Repetition(repetition) => Hir::repetition(Repetition {
            min: repetition.min,
            max: repetition.max,
            greedy: repetition.greedy,
            sub: Box::new(translated(&repetition.sub, runs)),
        }),
        HirKind::Capture(capture) => translated(&capture.sub, runs),
        HirKind::Concat(inner) => Hir::concat(all(inner)),
        HirKind::Alternation(inner) => Hir::alternation(all(inner)),
        HirKind::Empty | HirKind::Look(_) | HirKind::Class(Class::Bytes(_)) => hir.clone(),
    }
}

impl Reduced {
    /// `None` if the pattern is still larger than `bytes_max`.
    pub(crate) fn new(source: &str, bytes_max: usize) -> Option<Reduced> {
        let hir = regex_syntax::ParserBuilder::new().octal(true).build().parse(source).ok()?;
        let mut classes = Vec::new();
        collect(&hir, &mut classes)?;
        let runs = runs_of(&classes)?;
        let config = Regex::config().utf8_empty(false).nfa_size_limit(Some(bytes_max));
        Some(Reduced { regex: Regex::builder().configure(config).build_from_hir(&translated(&hir, &runs)).ok()?, runs })
    }

    pub(crate) fn is_match(&self, text: &str) -> bool {
        self.regex.is_match(&symbols(text, &self.runs))
    }

    pub(crate) fn find<'a>(&self, text: &'a str, limit: usize) -> Vec<&'a str> {
        let offsets: Vec<usize> = text.char_indices().map(|(offset, _)| offset).chain([text.len()]).collect();
        let reduced = symbols(text, &self.runs);
        self.regex
            .find_iter(&reduced)
            .take(limit)
            .map(|found| &text[offsets[found.start()]..offsets[found.end()]])
            .collect()
    }
}
