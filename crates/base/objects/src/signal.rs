//! The signals that a container's `lifecycle.stopSignal` can name.

/// In the order of their numbers on Linux, from 1.
const STANDARD: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE", "ALRM", "TERM",
    "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG", "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO",
    "PWR", "SYS",
];
const REAL_TIME_MIN: u32 = 34;
const REAL_TIME_MAX: u32 = 64;

/// The number of a signal such as `SIGQUIT` or `SIGRTMIN+3`.
pub fn number(name: &str) -> Option<u32> {
    let name = match name.strip_prefix("SIG")? {
        "IOT" => "ABRT",
        "CLD" => "CHLD",
        "POLL" => "IO",
        "RTMIN" => return Some(REAL_TIME_MIN),
        "RTMAX" => return Some(REAL_TIME_MAX),
        name => name,
    };
    let offset = |prefix: &str| name.strip_prefix(prefix)?.parse::<u32>().ok().filter(|n| (1..=15).contains(n));
    let standard = STANDARD.iter().zip(1..).find(|(known, _)| **known == name).map(|(_, number)| number);
    standard.or(offset("RTMIN+").map(|n| REAL_TIME_MIN + n)).or(offset("RTMAX-").map(|n| REAL_TIME_MAX - n))
}

#[cfg(test)]
mod tests {
    #[test]
    fn names_have_their_linux_numbers() {
        let names = ["SIGHUP", "SIGTERM", "SIGSYS", "SIGIOT", "SIGRTMIN+3", "SIGRTMAX-1", "TERM", "SIGRTMIN+99"];
        assert_eq!(names.map(super::number), [Some(1), Some(15), Some(31), Some(6), Some(37), Some(63), None, None]);
    }
}
