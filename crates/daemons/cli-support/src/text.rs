//! Text on its way to a terminal or a shell, and durations from a flag.

use objects::time::parse_duration_ms;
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

/// `7d`, or `1d12h`.
fn days_ms(text: &str) -> Option<i64> {
    let (days, rest) = text.split_once('d')?;
    let rest_ms = if rest.is_empty() { 0 } else { parse_duration_ms(rest)? };
    rest_ms.checked_add(i64::from(days.parse::<u16>().ok()?) * 86_400_000)
}

pub fn duration(text: &str) -> Result<Duration, String> {
    let seconds = text.parse::<u32>().ok();
    let ms = seconds.map(|seconds| i64::from(seconds) * 1_000).or(parse_duration_ms(text)).or(days_ms(text));
    ms.map(|ms| Duration::from_millis(ms.unsigned_abs()))
        .ok_or("must be seconds, or a duration such as 5m or 7d".into())
}

/// The time that long ago, and no earlier than the Unix epoch.
pub fn ago(duration: Duration) -> objects::Timestamp {
    let ms = i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
    objects::Timestamp(crate::now().0.saturating_sub(ms).max(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn a_duration_can_have_days() {
        let hours = |text| duration(text).map(|duration| duration.as_secs() / 3_600).ok();
        let expected = [Some(1), Some(168), Some(36), None, None, None];
        assert_eq!(["3600", "7d", "1d12h", "d", "-1d", "1dd"].map(hours), expected);
    }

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
