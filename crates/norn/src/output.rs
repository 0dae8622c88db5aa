//! Prints the commands' results, warnings, errors and progress. Write errors are ignored, so a closed output never stops a
//! command.

use std::io::{IsTerminal, Write};

pub use norn_client::printable;
use norn_env::clock::{self, Duration, Instant};

/// The delay before the first progress report, so that short operations print none.
const FIRST_PROGRESS: Duration = Duration::from_secs(2);
/// The interval between progress reports on a terminal, where each report replaces the previous one, and in a file.
const PAUSE_ON_TERMINAL: Duration = Duration::from_millis(250);
const PAUSE_IN_FILE: Duration = Duration::from_secs(10);
/// Erases the line on a terminal.
const ERASE: &str = "\r\x1b[K";

/// Prints to standard output. Errors are ignored, since a reader such as `head` may close it early.
pub fn print(text: &str) {
    let _ = std::io::stdout().write_all(text.as_bytes());
}

/// Prints to standard error. If that fails, the exit status still reports the error.
pub fn print_error(text: &str) {
    note(&format!("error: {text}"));
}

/// Prints a warning to standard error.
pub fn warn(text: &str) {
    note(&format!("warning: {}", printable(text)));
}

/// Prints a line to standard error.
pub fn note(text: &str) {
    let _ = std::io::stderr().write_all(format!("{text}\n").as_bytes());
}

/// Formats a byte count with a decimal unit and no space, such as `1.5MB`.
pub fn size(bytes: u64) -> String {
    let units = [("TB", 1e12), ("GB", 1e9), ("MB", 1e6), ("kB", 1e3)];
    match units.into_iter().find(|(_, unit)| bytes as f64 >= *unit) {
        Some((name, unit)) => format!("{:.1}{name}", bytes as f64 / unit),
        None => format!("{bytes}B"),
    }
}

/// Prints the progress of a long operation to standard error.
pub struct Meter {
    next_at: Instant,
    /// Whether the terminal's last line is a progress report.
    is_shown: bool,
}

impl Meter {
    pub fn start() -> Meter {
        Meter { next_at: clock::now() + FIRST_PROGRESS, is_shown: false }
    }

    pub fn is_due(&self) -> bool {
        clock::now() >= self.next_at
    }

    /// Prints the report if it is time for one.
    pub fn show(&mut self, report: impl FnOnce() -> String) {
        if !self.is_due() {
            return;
        }
        self.is_shown = std::io::stderr().is_terminal();
        self.next_at = clock::now() + if self.is_shown { PAUSE_ON_TERMINAL } else { PAUSE_IN_FILE };
        // With the cursor at the line's start, a warning overwrites the report.
        let text = if self.is_shown { format!("{ERASE}{}\r", report()) } else { report() + "\n" };
        let _ = std::io::stderr().write_all(text.as_bytes());
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        if self.is_shown {
            let _ = std::io::stderr().write_all(ERASE.as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_one_word_in_the_largest_unit_that_it_reaches() {
        assert_eq!([0, 999, 1_000, 2_460_000, 3 << 40].map(size), ["0B", "999B", "1.0kB", "2.5MB", "3.3TB"]);
    }
}
