//! Text on its way to a terminal or a shell, and durations from a flag.

use std::time::Duration;

/// Text from a file or a cluster must not control the terminal.
pub fn printable(text: &str) -> String {
    text.chars().map(|letter| if letter.is_control() || letter.is_whitespace() { ' ' } else { letter }).collect()
}

/// As one word for a POSIX shell.
pub fn quote(text: &str) -> String {
    if !text.is_empty() && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_./:=@".contains(letter)) {
        return text.into();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

pub fn duration(text: &str) -> Result<Duration, String> {
    let ms =
        text.parse::<u32>().ok().map(|seconds| i64::from(seconds) * 1_000).or(objects::time::parse_duration_ms(text));
    ms.map(|ms| Duration::from_millis(ms.unsigned_abs())).ok_or("must be seconds, or a duration such as 5m".into())
}
