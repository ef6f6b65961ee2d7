//! An event that a controller, the scheduler or a worker reports about an object.

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub enum EventType {
    Normal,
    Warning,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub ty: EventType,
    /// One word in camel case, such as `FailedMount`.
    pub reason: compact_str::CompactString,
    pub message: String,
}

impl Event {
    pub fn normal(reason: &str, message: impl Into<String>) -> Event {
        Event { ty: EventType::Normal, reason: reason.into(), message: message.into() }
    }

    pub fn warning(reason: &str, message: impl Into<String>) -> Event {
        Event { ty: EventType::Warning, reason: reason.into(), message: message.into() }
    }

    /// Shortens a message that contains the output of another program.
    pub fn truncated(self, n_chars_max: usize) -> Event {
        Event { message: self.message.chars().take(n_chars_max).collect(), ..self }
    }
}
