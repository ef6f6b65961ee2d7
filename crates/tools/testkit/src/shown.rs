//! Compares the output that a guide shows with what was printed.

fn normalized(line: &str) -> String {
    Vec::from_iter(line.split_whitespace()).join(" ")
}

fn matches(pattern: &str, line: &str) -> bool {
    let Some((start, more)) = pattern.split_once("...") else { return pattern == line };
    let Some(rest) = line.strip_prefix(start) else { return false };
    (0..=rest.len()).filter_map(|at| rest.get(at..)).any(|end| matches(more, end))
}

/// The first of the `shown` lines that `printed` lacks, in their order. `...` stands for any text.
pub fn missing_line<'a>(shown: impl Iterator<Item = &'a str>, printed: &str) -> Option<&'a str> {
    let mut lines = printed.lines().map(normalized);
    shown
        .filter(|pattern| !pattern.trim().is_empty())
        .find(|pattern| !lines.any(|line| matches(&normalized(pattern), &line)))
}
