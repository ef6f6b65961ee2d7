//! Regular expressions from users. Their memory is proportional to their source, and their work is counted in `Steps`.

use crate::Steps;
use regex_automata::Input;
use regex_automata::nfa::thompson::pikevm::PikeVM;
use regex_automata::nfa::thompson::{Compiler, Config};
use regex_syntax::hir::{Capture, Class, Hir, HirKind, Look, Repetition};
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

const SOURCE_BYTES_MAX: usize = 4_096;
const STATES_MAX: u64 = 10_000;
/// The groups `$0` to `$9`.
const N_GROUPS: usize = 10;
/// For each byte that is parsed, and for each state that is compiled.
const PREPARATION_STEPS: u64 = 50;
const PREFIX_STEPS: u64 = 5;
/// For the compiled patterns of a process. Further ones are compiled for each use.
const KEPT_BYTES_MAX: usize = 32 << 20;

static KEPT_BYTES: AtomicUsize = AtomicUsize::new(0);

/// A regular expression in RE2 syntax.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Pattern {
    source: String,
    /// `None` inside for a pattern that is invalid or too large.
    #[serde(skip)]
    summary: OnceLock<Option<Arc<Summary>>>,
}

/// What is known of a pattern without compiling it.
#[derive(Debug)]
struct Summary {
    n_states: u64,
    /// Every matching text starts with this, in some letter case.
    prefix: Vec<u8>,
    kept: OnceLock<Kept>,
}

#[derive(Debug)]
struct Kept {
    program: PikeVM,
    n_bytes: usize,
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Pattern) -> bool {
        self.source == other.source
    }
}

impl Kept {
    /// `None` if the process keeps enough.
    fn new(program: PikeVM) -> Option<Kept> {
        let n_bytes = program.get_nfa().memory_usage();
        let is_within_limit = KEPT_BYTES.fetch_add(n_bytes, Relaxed) + n_bytes <= KEPT_BYTES_MAX;
        let kept = Kept { program, n_bytes };
        if is_within_limit { Some(kept) } else { None }
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        KEPT_BYTES.fetch_sub(self.n_bytes, Relaxed);
    }
}

impl Pattern {
    /// Matches anywhere in a text.
    pub fn new(source: &str) -> Pattern {
        Pattern { source: source.into(), summary: OnceLock::new() }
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
        regex_syntax::escape(text)
    }

    /// This does not compile the pattern.
    pub fn is_valid(&self) -> bool {
        self.summary().is_some()
    }

    pub fn is_match(&self, text: &[u8], steps: &Steps) -> bool {
        let Some(program) = self.program_for(text, steps) else { return false };
        program.is_match(&mut program.create_cache(), Input::new(text))
    }

    /// The groups `$0` to `$9`, or none if the pattern does not match.
    pub fn groups(&self, text: &[u8], steps: &Steps) -> Vec<Vec<u8>> {
        let Some(program) = self.program_for(text, steps) else { return Vec::new() };
        let mut captures = program.create_captures();
        program.captures(&mut program.create_cache(), Input::new(text), &mut captures);
        captures.iter().map(|span| span.map_or_else(Vec::new, |span| text[span.range()].to_vec())).collect()
    }

    fn parse(&self) -> Option<Hir> {
        if self.source.len() > SOURCE_BYTES_MAX {
            return None;
        }
        regex_syntax::ParserBuilder::new().unicode(false).utf8(false).build().parse(&self.source).ok()
    }

    fn summary(&self) -> Option<&Summary> {
        let summarize = || {
            let parsed = self.parse()?;
            let n_states = count_states(&parsed);
            if n_states > STATES_MAX {
                return None;
            }
            Some(Arc::new(Summary { n_states, prefix: prefix(&parsed), kept: OnceLock::new() }))
        };
        self.summary.get_or_init(summarize).as_deref()
    }

    /// `None` if the text cannot match, or if the steps do not cover the worst case.
    fn program_for(&self, text: &[u8], steps: &Steps) -> Option<PikeVM> {
        let n_source_bytes = self.source.len().min(SOURCE_BYTES_MAX) as u64;
        steps.spend(if self.summary.get().is_some() { PREFIX_STEPS } else { n_source_bytes * PREPARATION_STEPS })?;
        let summary = self.summary()?;
        if !text.get(..summary.prefix.len())?.eq_ignore_ascii_case(&summary.prefix) {
            return None;
        }
        steps.spend(summary.n_states * (text.len() as u64 + 1))?;
        if let Some(kept) = summary.kept.get() {
            return Some(kept.program.clone());
        }
        steps.spend((n_source_bytes + summary.n_states) * PREPARATION_STEPS)?;
        let Some(program) = self.parse().and_then(compile) else {
            // A restricted path must not fall to a broader rule.
            steps.spend(u64::MAX);
            return None;
        };
        // Counted repetitions make a short source large.
        let is_proportional = summary.n_states <= 2 * n_source_bytes + 32;
        if is_proportional && let Some(kept) = Kept::new(program.clone()) {
            drop(summary.kept.set(kept));
        }
        Some(program)
    }
}

fn compile(parsed: Hir) -> Option<PikeVM> {
    let nfa = Compiler::new().configure(Config::new().utf8(false)).build_from_hir(&without_later_groups(parsed));
    PikeVM::new_from_nfa(nfa.ok()?).ok()
}

/// A search needs memory for each group in each state.
fn without_later_groups(parsed: Hir) -> Hir {
    let inner = |sub: Box<Hir>| Box::new(without_later_groups(*sub));
    match parsed.into_kind() {
        HirKind::Empty => Hir::empty(),
        HirKind::Literal(literal) => Hir::literal(literal.0),
        HirKind::Class(class) => Hir::class(class),
        HirKind::Look(look) => Hir::look(look),
        HirKind::Repetition(repeated) => Hir::repetition(Repetition { sub: inner(repeated.sub), ..repeated }),
        HirKind::Capture(group) if group.index as usize >= N_GROUPS => without_later_groups(*group.sub),
        HirKind::Capture(group) => Hir::capture(Capture { index: group.index, name: None, sub: inner(group.sub) }),
        HirKind::Concat(parts) => Hir::concat(parts.into_iter().map(without_later_groups).collect()),
        HirKind::Alternation(parts) => Hir::alternation(parts.into_iter().map(without_later_groups).collect()),
    }
}

/// About the number of states of the compiled pattern.
fn count_states(parsed: &Hir) -> u64 {
    let sum = |parts: &[Hir]| parts.iter().map(count_states).fold(0, u64::saturating_add);
    match parsed.kind() {
        HirKind::Empty | HirKind::Look(_) => 1,
        HirKind::Literal(literal) => literal.0.len() as u64,
        HirKind::Class(Class::Bytes(class)) => 1 + class.ranges().len() as u64 / 4,
        HirKind::Class(Class::Unicode(class)) => 1 + 4 * class.ranges().len() as u64,
        HirKind::Repetition(Repetition { min, max, sub, .. }) => {
            let n_copies = max.unwrap_or(*min).max(1);
            let n_branches = u64::from(n_copies.saturating_sub(*min)) + 1;
            count_states(sub).saturating_mul(n_copies.into()).saturating_add(n_branches)
        }
        HirKind::Capture(group) => count_states(&group.sub).saturating_add(2),
        HirKind::Concat(parts) => sum(parts),
        HirKind::Alternation(parts) => sum(parts).saturating_add(2),
    }
}

/// The literal text after a leading `^`.
fn prefix(parsed: &Hir) -> Vec<u8> {
    let mut prefix = Vec::new();
    let HirKind::Concat(parts) = parsed.kind() else { return prefix };
    let Some((HirKind::Look(Look::Start), rest)) = parts.split_first().map(|(first, rest)| (first.kind(), rest)) else {
        return prefix;
    };
    for part in rest {
        match part.kind() {
            HirKind::Literal(literal) => prefix.extend_from_slice(&literal.0),
            HirKind::Class(Class::Bytes(class)) => {
                let [upper, lower] = class.ranges() else { break };
                let is_one_letter =
                    upper.len() == 1 && lower.len() == 1 && upper.start().eq_ignore_ascii_case(&lower.start());
                if !is_one_letter {
                    break;
                }
                prefix.push(lower.start());
            }
            _ => break,
        }
    }
    prefix
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &Pattern, text: &str) -> bool {
        pattern.is_match(text.as_bytes(), Steps::unlimited())
    }

    #[test]
    fn look_arounds_and_huge_patterns_are_invalid() {
        assert!(matches(&Pattern::location("/api(/|$)(.*)"), "/API/users"));
        assert!(!matches(&Pattern::complete("a|b"), "ab"));
        for source in ["/(?!api)", "(a{1000}){1000}", "(", &"a".repeat(5_000)] {
            assert!(!Pattern::new(source).is_valid(), "{source}");
        }
    }

    #[test]
    fn the_prefix_never_excludes_a_matching_text() {
        for (source, text) in
            [("/ab?c", "/AC"), ("/a|/b", "/b"), ("/[ac]", "/c"), ("/a)|(?:b", "xb"), ("/a*", "/"), ("", "")]
        {
            assert!(matches(&Pattern::location(source), text), "{source}");
        }
        assert!(!matches(&Pattern::complete("/a"), "/A") && matches(&Pattern::new("b"), "abc"));
    }

    #[test]
    fn only_the_first_nine_groups_are_captured() {
        let groups = Pattern::location(&"(.)".repeat(12)).groups(b"abcdefghijkl", Steps::unlimited());
        assert_eq!(groups.concat(), b"abcdefghijklabcdefghi");
    }

    #[test]
    fn a_pattern_that_is_large_for_its_source_is_not_kept() {
        let is_kept = |source: &str| {
            let pattern = Pattern::location(source);
            assert!(!matches(&pattern, "/z"));
            pattern.summary().unwrap().kept.get().is_some()
        };
        assert_eq!(["/([a-c]x|y)+", "/([a-c]x|y){300}"].map(is_kept), [true, false]);
    }

    #[test]
    fn a_long_text_runs_out_of_steps_unless_the_prefix_excludes_it() {
        let pattern = Pattern::location("/a.*b.{100}");
        let run = |start: &str| {
            let text = format!("{start}{}", "b".repeat(10_000));
            Steps::run(100_000, |steps| pattern.is_match(text.as_bytes(), steps)).ok()
        };
        assert_eq!([run("/a"), run("/c")], [None, Some(false)]);
    }
}
