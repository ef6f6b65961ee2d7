//! Text on its way to a terminal or a shell, and durations from a flag.

use std::time::Duration;

/// Text from a file or a cluster must not control the terminal.
pub fn printable(text: &str) -> String {
    text.chars().map(|letter| if letter.is_control() || letter.is_whitespace() { ' ' } else { letter }).collect()
}

/// As one word for a POSIX shell.
pub fn quote(text: &str) -> String {
    let quoter = shlex::Quoter::new().allow_nul(true);
    quoter.quote(text).expect("only a NUL can be an error").into_owned()
}

pub fn duration(text: &str) -> Result<Duration, String> {
    let ms =
        text.parse::<u32>().ok().map(|seconds| i64::from(seconds) * 1_000).or(objects::time::parse_duration_ms(text));
    ms.map(|ms| Duration::from_millis(ms.unsigned_abs())).ok_or("must be seconds, or a duration such as 5m".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn a_shell_reads_a_quoted_word_as_it_was() {
        assert_eq!(quote("claim:a/.b-1"), "claim:a/.b-1");
        for word in ["", "/a b/c", "it's", "$HOME", "~", "{a,b}", "a\\'$b\n", "*"] {
            let script = format!("printf '[%s]' {}", quote(word));
            let output = Command::new("bash").args(["-c", &script]).output().unwrap();
            assert_eq!(output.stdout, format!("[{word}]").as_bytes());
        }
    }
}
