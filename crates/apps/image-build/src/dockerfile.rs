//! Reads as much of a Dockerfile as is needed to make podman and buildah build it as Docker does. Pure.

use crate::Builder;

/// One instruction, with its continued lines joined.
#[derive(Debug)]
pub(crate) struct Instruction {
    /// Its first line, counted from 0.
    pub(crate) line: usize,
    /// In uppercase.
    pub(crate) keyword: String,
    flags: Vec<String>,
    words: Vec<String>,
    /// The lines of its here-documents.
    pub(crate) documents: Option<String>,
}

/// What a `RUN --mount=type=bind` reads.
#[derive(Debug, PartialEq)]
pub(crate) enum Mounted {
    /// A path in the build context.
    Context(String),
    /// A stage, a named context or an image.
    From(String),
}

pub(crate) type Version = (u32, u32);

/// Syntax that older builders reject, and the first versions of Docker, podman and buildah that have it.
const SYNTAX: [(&str, [Version; 3]); 6] = [
    ("--network", [(23, 0), (4, 5), (1, 30)]),
    ("a here-document", [(23, 0), (4, 8), (1, 33)]),
    ("--checksum", [(25, 0), (4, 8), (1, 33)]),
    ("--exclude", [(28, 5), (5, 3), (1, 38)]),
    ("--parents", [(29, 1), (5, 5), (1, 40)]),
    ("--link", [(23, 0), (5, 6), (1, 41)]),
];

/// The word that closes the here-document that `word` opens.
fn terminator(word: &str) -> Option<&str> {
    let opened = word.trim_start_matches(|letter: char| letter.is_ascii_digit()).strip_prefix("<<")?;
    let name = opened.trim_start_matches('-').trim_matches(['"', '\'']);
    let is_name = name.starts_with(char::is_alphabetic)
        && name.chars().all(|letter| letter.is_alphanumeric() || "_.-".contains(letter));
    if is_name { Some(name) } else { None }
}

pub(crate) fn parse(text: &str) -> Vec<Instruction> {
    let text = text.trim_start_matches('\u{feff}');
    let directives = text.lines().take_while(|line| line.starts_with('#'));
    let has_backtick = directives.map(|line| line.replace(' ', "").to_lowercase()).any(|line| line == "#escape=`");
    let escape = if has_backtick { '`' } else { '\\' };
    let is_code = |(_, line): &(usize, &str)| !line.trim().is_empty() && !line.trim_start().starts_with('#');
    let (mut lines, mut all) = (text.lines().enumerate(), Vec::new());
    while let Some((line, first)) = lines.find(is_code) {
        let mut joined = first.trim_end().to_string();
        while joined.ends_with(escape) {
            joined.pop();
            let Some((_, next)) = lines.find(is_code) else { break };
            joined += next.trim_end();
        }
        let mut words = joined.split_whitespace().map(String::from).peekable();
        let keyword = words.next().unwrap_or_default().to_uppercase();
        let flags = Vec::from_iter(std::iter::from_fn(|| words.next_if(|word| word.starts_with("--"))));
        let (words, mut documents) = (Vec::from_iter(words), None);
        if ["RUN", "COPY", "ADD"].contains(&keyword.as_str()) {
            for end in words.iter().filter_map(|word| terminator(word)) {
                // Without its terminator, the word was part of a quoted text.
                let Some(length) = lines.clone().position(|(_, line)| line.trim() == end) else { break };
                let body = lines.by_ref().take(length + 1).flat_map(|(_, line)| [line, "\n"]);
                documents.get_or_insert_with(String::new).extend(body);
            }
        }
        all.push(Instruction { line, keyword, flags, words, documents });
    }
    all
}

impl Instruction {
    fn flag(&self, name: &str) -> impl Iterator<Item = &str> {
        self.flags.iter().filter_map(move |flag| flag.strip_prefix(name)?.strip_prefix('='))
    }

    /// The name that a `FROM` gives to its stage.
    pub(crate) fn stage(&self) -> Option<String> {
        match self.words.as_slice() {
            [_, keyword, name] if self.keyword == "FROM" && keyword.eq_ignore_ascii_case("as") => {
                Some(name.to_lowercase())
            }
            _ => None,
        }
    }

    /// The stages and images that it names.
    pub(crate) fn sources(&self) -> Vec<String> {
        let base = if self.keyword == "FROM" { self.words.first().cloned() } else { None };
        let mounted = self.mounts().into_iter().filter_map(|mount| match mount {
            Mounted::From(name) => Some(name),
            Mounted::Context(_) => None,
        });
        base.into_iter().chain(self.flag("--from").map(String::from)).chain(mounted).collect()
    }

    pub(crate) fn mounts(&self) -> Vec<Mounted> {
        let parse = |text: &str| {
            let option = |names: &[&str]| {
                let mut options = text.split(',').filter_map(|option| option.trim_matches('"').split_once('='));
                options.find(|(key, _)| names.contains(key)).map(|(_, value)| value.trim_matches('"').to_string())
            };
            if option(&["type"]).is_some_and(|ty| ty != "bind") {
                return None;
            }
            Some(
                option(&["from"])
                    .map_or_else(|| Mounted::Context(option(&["source", "src"]).unwrap_or_default()), Mounted::From),
            )
        };
        self.flag("--mount").filter_map(parse).collect()
    }

    fn uses(&self, syntax: &str) -> bool {
        if syntax.starts_with("--") {
            self.flags.iter().any(|flag| flag.split('=').next() == Some(syntax))
        } else {
            self.documents.is_some()
        }
    }
}

/// Why this version of a builder cannot build the instructions.
pub(crate) fn too_old(instructions: &[Instruction], builder: Builder, version: Version) -> Option<String> {
    let needed = |[docker, podman, buildah]: [Version; 3]| match builder {
        Builder::Docker => docker,
        Builder::Podman | Builder::PodmanAsDocker => podman,
        Builder::Buildah => buildah,
    };
    let used = SYNTAX.into_iter().filter_map(|(syntax, versions)| {
        Some((needed(versions), syntax, instructions.iter().find(|one| one.uses(syntax))?.line + 1))
    });
    let ((major, minor), syntax, line) = used.max().filter(|(first, ..)| *first > version)?;
    Some(format!(
        "{program} {}.{} is too old for {syntax} in line {line} of the Dockerfile; install {program} {major}.{minor} or later, \
         choose another builder with --builder, or rewrite that line",
        version.0,
        version.1,
        program = builder.program(),
    ))
}

/// The text with an `ARG` before each of these lines. Its value becomes part of the following step's cache key.
pub(crate) fn with_cache_keys(text: &str, keys: &[(usize, String)]) -> String {
    let mut changed = String::new();
    for (number, line) in text.split_inclusive('\n').enumerate() {
        if let Some((_, key)) = keys.iter().find(|(at, _)| *at == number) {
            changed += &format!("ARG BALSA_INPUT_{number}={key}\n");
        }
        changed += line;
    }
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# syntax=x\nFROM nginx AS Base\nRUN --mount=target=/src \\\r\n  # comment\n  --mount=type=cache,target=/c \\\n  \
        --mount=type=bind,from=base,source=/a,target=/a true\nRUN <<EOT cat\nFROM inner\nEOT\nRUN echo \"a <<b c\"\nCOPY --link --from=other / /\n";

    #[test]
    fn mounts_and_documents_are_found_in_continued_lines() {
        let all = parse(TEXT);
        assert_eq!(Vec::from_iter(all.iter().map(|one| one.line)), [1, 2, 6, 9, 10]);
        assert_eq!(all[0].stage().as_deref(), Some("base"));
        assert_eq!(all[1].mounts(), [Mounted::Context(String::new()), Mounted::From("base".into())]);
        assert_eq!([&all[2].documents, &all[3].documents], [&Some("FROM inner\nEOT\n".into()), &None]);
        assert_eq!(Vec::from_iter(all.iter().flat_map(Instruction::sources)), ["nginx", "base", "other"]);
        assert!(with_cache_keys(TEXT, &[(2, "k".into())]).contains("Base\nARG BALSA_INPUT_2=k\nRUN --mount"));
    }

    #[test]
    fn the_newest_syntax_names_the_version() {
        let all = parse(TEXT);
        let why = too_old(&all[..3], Builder::Buildah, (1, 28)).unwrap();
        assert!(why.starts_with("buildah 1.28 is too old for a here-document in line 7"), "{why}");
        assert!(too_old(&all, Builder::Buildah, (1, 28)).unwrap().contains("install buildah 1.41"));
        assert_eq!(too_old(&all, Builder::Docker, (23, 0)), None);
    }
}
