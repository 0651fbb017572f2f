//! Shows a command's progress on standard error, if that is a terminal.

use duramen_model::escape;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::time::Duration;

/// A progress line that is redrawn in place. It is hidden if standard error is not a terminal.
#[derive(Debug, Clone)]
pub struct ProgressLine {
    bar: ProgressBar,
    records: u64,
}

impl ProgressLine {
    /// Starts showing progress. `bytes_total` is the length of the input, if it is known.
    pub fn begin(bytes_total: Option<u64>) -> Self {
        // indicatif draws nothing if standard error is not a terminal.
        let bar = ProgressBar::with_draw_target(bytes_total, ProgressDrawTarget::stderr_with_hz(5));
        let template = match bytes_total {
            Some(_) => {
                "{bar:30} {percent:>3}% {bytes} of {total_bytes}, {binary_bytes_per_sec}, {msg}, {eta} left"
            }
            None => "{spinner} {bytes}, {binary_bytes_per_sec}, {msg}",
        };
        bar.set_style(ProgressStyle::with_template(template).expect("the template is valid"));
        bar.enable_steady_tick(Duration::from_millis(200));
        Self { bar, records: 0 }
    }

    /// Returns a progress line that is always hidden.
    pub fn none() -> Self {
        Self { bar: ProgressBar::hidden(), records: 0 }
    }

    /// Adds to the numbers of completed records and bytes.
    #[inline]
    pub fn advance(&mut self, records: u64, bytes: u64) {
        self.records += records;
        self.bar.inc(bytes);
        if !self.bar.is_hidden() {
            self.bar.set_message(format!("{} records", self.records));
        }
    }

    /// Shows the progress of a task that runs in another process.
    pub fn show(&self, done_bytes: u64, total_bytes: u64, message: String) {
        self.bar.set_length(total_bytes);
        self.bar.set_position(done_bytes);
        self.bar.set_message(message);
    }

    /// Prints a note above the progress line. Control characters in `text` are escaped.
    pub fn note(&self, text: &str) {
        self.bar.suspend(|| eprintln!("note: {}", escape::one_line(text)));
    }

    /// Clears the progress line. Call this before printing other output.
    pub fn end(&self) {
        self.bar.finish_and_clear();
    }
}
