//! The progress of a long operation, on standard error. Nothing is drawn unless that is a terminal.

use indicatif::{ProgressBar, ProgressStyle};
use std::borrow::Cow;
use std::io::{Read, Write};
use std::time::Duration;

/// The line is erased when this is dropped.
pub struct Progress(ProgressBar);

impl Progress {
    fn with(bar: ProgressBar, template: &str, message: &'static str) -> Progress {
        bar.set_style(ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_spinner()));
        bar.set_message(message);
        if !bar.is_hidden() {
            bar.enable_steady_tick(Duration::from_millis(100));
        }
        Progress(bar)
    }

    pub fn start(message: &'static str) -> Progress {
        Progress::with(ProgressBar::new_spinner(), "{spinner} {msg} ({elapsed})", message)
    }

    /// Counts the bytes that pass through `reader` or `writer`.
    pub fn bytes(message: &'static str) -> Progress {
        Progress::with(ProgressBar::new_spinner(), "{spinner} {msg}: {bytes} at {bytes_per_sec} ({elapsed})", message)
    }

    pub fn step(&self, message: impl Into<Cow<'static, str>>) {
        self.0.set_message(message);
    }

    pub fn reader<R: Read>(&self, reader: R) -> impl Read + use<R> {
        self.0.wrap_read(reader)
    }

    pub fn writer<W: Write>(&self, writer: W) -> impl Write + use<W> {
        self.0.wrap_write(writer)
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}

/// A size such as `1.50 MiB`.
pub fn size(n_bytes: u64) -> String {
    indicatif::HumanBytes(n_bytes).to_string()
}
