//! The number of long functions in the product may only fall.

use super::sources::product_sources;
use regex::Regex;
use std::sync::LazyLock;

const LINES_MAX: usize = 80;
static SIGNATURE: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"^( *)(pub\S* )?(const |async |unsafe )*fn (\w+)").unwrap());

/// rustfmt puts a function's closing brace at the indentation of its signature.
fn long_functions(code: &str) -> Vec<&str> {
    let (lines, mut found) = (Vec::from_iter(code.lines()), Vec::new());
    for (i, line) in lines.iter().enumerate().filter(|(_, line)| line.contains("fn ") && !line.ends_with([';', '}'])) {
        let Some(parts) = SIGNATURE.captures(line) else { continue };
        let is_last = |line: &&str| {
            line.strip_prefix(&parts[1])
                .is_some_and(|rest| rest == "}" || (rest.starts_with(')') && rest.ends_with(';')))
        };
        if lines[i..].iter().position(is_last).is_some_and(|last| last >= LINES_MAX) {
            found.push(parts.get(4).unwrap().as_str());
        }
    }
    found
}

/// `UPDATE_EXPECT=1` records a list that is no longer than before.
#[test]
fn the_count_only_falls() {
    let mut found = Vec::new();
    for source in product_sources() {
        found.extend(long_functions(&source.code).iter().map(|name| format!("{} {name}\n", source.path)));
    }
    found.sort();
    let file = expect_test::expect_file!["long_functions.txt"];
    let recorded = file.data();
    let new = String::from_iter(found.iter().filter(|line| !recorded.contains(*line)).cloned());
    assert!(
        found.len() <= recorded.lines().count(),
        "split these functions, which have over {LINES_MAX} lines:\n{new}"
    );
    file.assert_eq(&found.concat());
}

#[test]
fn a_function_counts_from_its_signature_to_its_last_brace() {
    let method =
        |n_lines: usize| format!("impl A {{\n    pub fn a() {{\n{}    }}\n}}\n", "        b();\n".repeat(n_lines - 2));
    assert!(long_functions(&method(80)).is_empty());
    assert_eq!(long_functions(&method(81)), ["a"]);
}
