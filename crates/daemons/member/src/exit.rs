//! Why a master exited, for programs. The last log line has it as the field `cause`, and `balsa chaos` reads it there.

use std::fmt::Display;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    DiskFull,
    /// The Raft storage is damaged, or cannot be read or written.
    Storage,
    /// The state differs from that of a majority of the masters.
    Diverged,
}

/// An error whose cause is known.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Fatal {
    cause: Cause,
    message: String,
}

impl Cause {
    fn name(self) -> &'static str {
        match self {
            Cause::DiskFull => "disk-full",
            Cause::Storage => "storage",
            Cause::Diverged => "diverged",
        }
    }

    pub fn error(self, message: impl Display) -> anyhow::Error {
        Fatal { cause: self, message: format!("{message:#}") }.into()
    }

    /// The cause that `log` wrote to these log lines.
    pub fn logged_in(lines: &str) -> Option<Cause> {
        let name = lines.split_whitespace().rev().find_map(|field| field.strip_prefix("cause="))?;
        [Cause::DiskFull, Cause::Storage, Cause::Diverged].into_iter().find(|cause| cause.name() == name)
    }
}

/// Logs the error with which a daemon exits.
pub fn log(error: &anyhow::Error) {
    match error.downcast_ref::<Fatal>() {
        Some(Fatal { cause, .. }) => {
            tracing::error!(cause = %cause.name(), runbook = "docs/operations/runbooks.md#damaged-disks", "{error:#}");
        }
        None => tracing::error!("{error:#}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_is_read_back_from_the_log() {
        let logged = |error: anyhow::Error| {
            let file = tempfile::NamedTempFile::new().unwrap();
            let subscriber = tracing_subscriber::fmt().with_writer(file.reopen().unwrap()).with_ansi(false).finish();
            tracing::subscriber::with_default(subscriber, || log(&error));
            Cause::logged_in(&std::fs::read_to_string(file.path()).unwrap())
        };
        for cause in [Cause::DiskFull, Cause::Storage, Cause::Diverged] {
            assert_eq!(logged(cause.error("any text")), Some(cause));
        }
        assert_eq!(logged(anyhow::anyhow!("the Raft storage is only mentioned")), None);
    }
}
