//! Logs each read error of a partition once, though clients request a corrupt range again and again.

use std::collections::BTreeSet;

use norn_env::sync::Mutex;
use norn_log::ReadError;

/// The maximum number of read errors that are logged per partition. The limit bounds the memory.
const LOGGED_MAX: usize = 64;

/// The read errors of one partition that were logged. The text of each names its file and position.
#[derive(Debug, Default)]
pub(in crate::partition) struct ReadErrors(Mutex<BTreeSet<String>>);

/// Whether to log a read error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::partition) enum LogLine {
    Write,
    /// Log the error, and add that further errors are not logged.
    WriteLast,
    Skip,
}

impl ReadErrors {
    pub fn add(&self, cause: &ReadError) -> LogLine {
        let mut logged = self.0.lock();
        if logged.len() >= LOGGED_MAX {
            return LogLine::Skip;
        }
        let is_new = logged.insert(cause.to_string());
        if !is_new {
            return LogLine::Skip;
        }
        match logged.len() {
            LOGGED_MAX => LogLine::WriteLast,
            _ => LogLine::Write,
        }
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::Offset;

    use super::*;

    #[test]
    fn each_read_error_is_logged_once_and_their_number_is_bounded() {
        let errors = ReadErrors::default();
        let at = |position| ReadError::Corrupt {
            file: "0.log".to_owned(),
            position,
            first: Offset(1),
            next: Offset(2),
        };
        assert_eq!([7, 7, 8, 7].map(|position| errors.add(&at(position))), {
            [LogLine::Write, LogLine::Skip, LogLine::Write, LogLine::Skip]
        });
        let lines: Vec<LogLine> = (100..300).map(|position| errors.add(&at(position))).collect();
        assert_eq!(lines.iter().filter(|line| **line == LogLine::Write).count(), LOGGED_MAX - 3);
        assert_eq!(lines.iter().filter(|line| **line == LogLine::WriteLast).count(), 1);
    }
}
