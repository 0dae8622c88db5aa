//! The state of one data directory, derived from the issues of its logs.
//!
//! One stalled log does not show whether its files or the whole directory hang. A flush that began after the stalled operation and
//! has completed shows that the directory works, however slowly. Without such a flush, the directory counts as hung.

use std::{collections::BTreeMap, time::Instant};

use super::Partitions;

/// What keeps a log from working.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogCondition {
    /// A change of the log has exceeded its timeout. `since` is its start, if that was the full stall timeout. A shorter timeout
    /// follows from the directory's state, and so is no evidence for it.
    Stalled { since: Option<Instant> },
    /// A read or a recovery has exceeded the stall timeout. The directory may still take writes.
    Waiting,
    /// The log is offline until there is space, inodes or quota.
    Full,
    /// The log is offline for another reason.
    Failed,
}

/// The condition of a log, and its cause. A log can have several issues at once.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogIssue {
    pub log: String,
    pub condition: LogCondition,
    pub cause: String,
}

/// The conclusions about a whole directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DirStatus {
    pub has_stalled_log: bool,
    /// A log is stalled, and no flush that began since has completed.
    pub is_hung: bool,
    /// A log has found the disk full. The free bytes do not show a lack of inodes or quota.
    pub is_full: bool,
}

/// The issues of the logs in one data directory.
#[derive(Debug, Default)]
pub struct DirState {
    /// The logs that wait for the disk.
    pub waiting: AffectedLogs,
    pub offline: AffectedLogs,
    stalled_count: usize,
    full_count: usize,
    /// The latest start among the operations that have exceeded the stall timeout.
    timed_out: Option<Instant>,
    /// The latest start among the flushes that have completed.
    flushed: Option<Instant>,
}

impl DirState {
    pub fn add(&mut self, issue: &LogIssue) {
        match issue.condition {
            LogCondition::Stalled { since } => {
                self.stalled_count += 1;
                self.timed_out = self.timed_out.max(since);
            }
            LogCondition::Full => self.full_count += 1,
            LogCondition::Waiting | LogCondition::Failed => {}
        }
        self.affected_by(issue).add(issue);
    }

    /// Removes an issue that was added before.
    pub fn remove(&mut self, issue: &LogIssue) {
        match issue.condition {
            LogCondition::Stalled { .. } => self.stalled_count -= 1,
            LogCondition::Full => self.full_count -= 1,
            LogCondition::Waiting | LogCondition::Failed => {}
        }
        self.affected_by(issue).remove(issue);
    }

    /// Records that a flush that started at `began` has completed.
    pub fn flushed(&mut self, began: Instant) {
        self.flushed = self.flushed.max(Some(began));
    }

    pub fn status(&self) -> DirStatus {
        let has_stalled_log = self.stalled_count > 0;
        let is_hung = has_stalled_log && self.timed_out > self.flushed;
        DirStatus { has_stalled_log, is_hung, is_full: self.full_count > 0 }
    }

    fn affected_by(&mut self, issue: &LogIssue) -> &mut AffectedLogs {
        match issue.condition {
            LogCondition::Stalled { .. } | LogCondition::Waiting => &mut self.waiting,
            LogCondition::Full | LogCondition::Failed => &mut self.offline,
        }
    }
}

/// Logs by name, each with the causes of its issues.
#[derive(Debug, Default)]
pub struct AffectedLogs(BTreeMap<String, Vec<String>>);

impl AffectedLogs {
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Names the first few logs, their directory `dir`, and the first cause. `None` if no log is affected.
    pub fn describe(&self, dir: &str) -> Option<String> {
        let cause = self.0.values().flatten().next()?;
        let mut logs = Partitions::default();
        for log in self.0.keys() {
            logs.add(log);
        }
        Some(format!("{logs} in {dir}: {cause}"))
    }

    fn add(&mut self, issue: &LogIssue) {
        self.0.entry(issue.log.clone()).or_default().push(issue.cause.clone());
    }

    fn remove(&mut self, issue: &LogIssue) {
        let Some(causes) = self.0.get_mut(&issue.log) else { return };
        if let Some(position) = causes.iter().position(|cause| *cause == issue.cause) {
            causes.remove(position);
        }
        if causes.is_empty() {
            self.0.remove(&issue.log);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn issue(log: &str, condition: LogCondition, cause: &str) -> LogIssue {
        LogIssue { log: log.to_owned(), condition, cause: cause.to_owned() }
    }

    #[test]
    fn a_directory_is_hung_until_a_later_flush_completes_or_no_log_is_stalled() {
        #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let stalled = |since| issue("t-0", LogCondition::Stalled { since }, "write");
        let mut dir = DirState::default();
        dir.flushed(at(0));
        dir.add(&stalled(Some(at(1))));
        assert!(dir.status().is_hung);

        dir.flushed(at(2));
        dir.add(&stalled(None));
        assert_eq!(dir.status(), DirStatus { has_stalled_log: true, ..DirStatus::default() });

        dir.add(&stalled(Some(at(3))));
        assert!(dir.status().is_hung);
        for since in [Some(at(1)), None, Some(at(3))] {
            dir.remove(&stalled(since));
        }
        assert_eq!(dir.status(), DirStatus::default());
    }

    #[test]
    fn a_log_with_two_issues_counts_once_until_both_have_ended() {
        let read = issue("t-0", LogCondition::Waiting, "read");
        let write = issue("t-0", LogCondition::Stalled { since: None }, "write");
        let mut dir = DirState::default();
        dir.add(&read);
        dir.add(&write);
        dir.add(&issue("u-0", LogCondition::Full, "no inodes"));
        assert_eq!(dir.waiting.count(), 1);
        assert_eq!(dir.offline.describe("/data").unwrap(), "u-0 in /data: no inodes");
        assert!(dir.status().is_full);

        dir.remove(&read);
        assert_eq!(dir.waiting.describe("/data").unwrap(), "t-0 in /data: write");
        dir.remove(&write);
        assert_eq!(dir.waiting.describe("/data"), None);
    }
}
