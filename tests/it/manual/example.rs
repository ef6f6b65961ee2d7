//! The example of a guide: its first section, as a script and what that must print.
//!
//! - `sh` blocks run in order, in one shell.
//! - A `text` block has lines that the `sh` block before it prints, in that order. `...` stands for any text.
//! - Any other block whose first line is a comment with a file name is saved as that file.

/// The script prints this line before each `sh` block.
const SEPARATOR: &str = "== the next block\n";

#[derive(Debug, Default)]
pub(crate) struct Example {
    pub(crate) script: String,
    /// The lines of each `sh` block.
    expected: Vec<Vec<String>>,
}

impl Example {
    pub(crate) fn of(guide: &str) -> Result<Example, String> {
        let (mut example, mut lines, mut is_inside) = (Example::default(), guide.lines(), false);
        while let Some(line) = lines.next() {
            if let Some(language) = line.strip_prefix("```") {
                let body = Vec::from_iter(lines.by_ref().take_while(|line| *line != "```"));
                if is_inside {
                    example.add(language, &body)?;
                }
            } else if line.starts_with("## ") {
                if is_inside || !line.starts_with("## Example") {
                    break;
                }
                is_inside = true;
            }
        }
        if example.expected.iter().all(Vec::is_empty) {
            return Err("the first section must be an example that shows what it prints".into());
        }
        Ok(example)
    }

    fn add(&mut self, language: &str, lines: &[&str]) -> Result<(), String> {
        let body = lines.join("\n");
        let file = lines.first().and_then(|line| line.strip_prefix("# ")).filter(|name| !name.contains(' '));
        match (language, file) {
            ("sh", _) => {
                self.script += &format!("printf '\\n{SEPARATOR}'\n{body}\n");
                self.expected.push(Vec::new());
            }
            ("text", _) => {
                let expected = self.expected.last_mut().ok_or("a text block comes before any command")?;
                expected.extend(lines.iter().map(ToString::to_string));
            }
            (_, Some(name)) => {
                self.script +=
                    &format!("mkdir -p \"$(dirname {name})\"\ncat >{name} <<'END_OF_FILE'\n{body}\nEND_OF_FILE\n");
            }
            (_, None) => return Err(format!("a {language} block of the example does not start with its file name")),
        }
        Ok(())
    }

    /// The first line that the guide shows and the script did not print.
    pub(crate) fn missing_line(&self, printed: &str) -> Option<&str> {
        let mut outputs = printed.split(SEPARATOR).skip(1);
        self.expected.iter().find_map(|expected| {
            testkit::missing_line(expected.iter().map(String::as_str), outputs.next().unwrap_or_default())
        })
    }
}

#[test]
fn each_block_must_print_its_lines_in_order() {
    let guide =
        "## Example\n```sh\na\n```\n```text\nNAME  AGE\nweb-...  ...s\n```\n```sh\nb\n```\n## Rules\n```sh\nc\n```";
    let example = Example::of(guide).unwrap();
    assert!(example.script.ends_with("\nb\n"));
    let missing = |first: &str, second: &str| example.missing_line(&format!("{SEPARATOR}{first}\n{SEPARATOR}{second}"));
    assert_eq!(missing("NAME AGE\nother 1s\nweb-x1   5s", ""), None);
    assert_eq!(missing("web-x1 5s\nNAME AGE", ""), Some("web-...  ...s"));
    assert_eq!(missing("NAME AGE", "web-x1 5s"), Some("web-...  ...s"));
    assert!(Example::of(&format!("## Limits\n{guide}")).is_err());
}
