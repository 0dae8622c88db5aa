//! Checks the properties of one topic, given its history and a reading of its logs. Pure.

use std::collections::BTreeSet;

use super::coverage::Omission;
use super::evidence::Incidents;
use super::findings::{Report, Violations};
use super::log::{self, Log, Logs, Reading, Topic};
use super::moment::{Moment, Window};
use super::recording::Recording;
use super::traffic::History;
use super::{consumers, order, producers, records};

/// What must be read of a topic.
pub struct Plan {
    pub until: Moment,
    pub logs: Logs,
    pub groups: BTreeSet<String>,
    has_unacknowledged_writes: bool,
    /// The number of records in the logs once all have arrived. The markers of transactions make it unknown.
    expected_records: Option<usize>,
}

impl Plan {
    /// Returns `None` if the topic has no write or commit in the window.
    pub fn new(recording: &Recording, topic: &Topic, window: Window) -> Option<Plan> {
        let history = recording.history(topic);
        if !history.has_changes_since(window.since) {
            return None;
        }
        let attempts = history.attempts(window.until);
        let has_markers = attempts.iter().any(|attempt| attempt.is_transactional);
        let sent: usize = attempts.iter().map(|attempt| attempt.records.len()).sum();
        Some(Plan {
            until: window.until,
            logs: recording.empty_logs(topic),
            groups: if recording.has_gaps { BTreeSet::new() } else { history.committing_groups(window) },
            has_unacknowledged_writes: attempts
                .iter()
                .any(|attempt| attempt.acks == 0 && attempt.sent_at >= window.since),
            expected_records: if has_markers { None } else { Some(sent) },
        })
    }

    /// Whether the logs may yet gain records that were sent with `acks=0`.
    pub fn may_be_in_flight(&self) -> bool {
        self.has_unacknowledged_writes
            && log::is_whole(&self.logs)
            && self.expected_records != Some(log::record_count(&self.logs))
    }
}

/// The input of the rules.
pub struct Check<'a> {
    pub recording: &'a Recording,
    pub incidents: &'a Incidents,
    pub topic: &'a Topic,
    pub history: History<'a>,
    pub reading: &'a Reading,
    /// Only the requests in this window can violate a property. It ends where the reading began.
    pub window: Window,
}

impl Check<'_> {
    pub fn run(&self, report: &mut Report) {
        let name = &self.topic.name;
        let mut attempts = self.history.attempts(self.window.until);
        if self.reading.has_delayed_writes {
            attempts.retain(|attempt| attempt.acks != 0);
            report.omit(Omission::Delayed(name.clone()));
        }

        let sends = records::reconstruct(self, &attempts);
        let mut violations = Violations::default();
        producers::check(self, &attempts, &sends, &mut violations);
        order::check(self, &sends, &mut violations);
        if !self.recording.has_gaps {
            consumers::check(self, &mut violations, report);
        }
        report.add_violations(name, violations);

        report.coverage.records += records::records(&sends).count();
        report.coverage.topics += 1;
        self.add_limits(report);
    }

    fn add_limits(&self, report: &mut Report) {
        let name = &self.topic.name;
        for omission in &self.reading.omissions {
            report.omit(omission.clone());
        }
        if self.reading.logs.values().any(|log| !log.is_at_end) {
            report.omit(Omission::PartlyRead(name.clone()));
        }
        if self.reading.logs.values().any(Log::has_removals) {
            report.omit(Omission::Removed(name.clone()));
        }

        if !self.topic.is_unreplicated {
            return;
        }
        for incident in &self.incidents.0 {
            if incident.moves_leaders() && incident.period.overlaps(self.window) {
                let kind = incident.kind;
                report.add_ineffective_fault(format!(
                    "{kind} (topic {name} has one replica and cannot fail over)"
                ));
            }
        }
    }
}

/// Checks the topics that were read before their deletion.
pub fn deleted_topics(
    recording: &Recording,
    incidents: &Incidents,
    listed: &[Topic],
    since: Moment,
    report: &mut Report,
) {
    for preserved in recording.deleted_topics(listed) {
        let history = preserved.history();
        if !history.has_changes_since(since) {
            continue;
        }
        let Some(reading) = &preserved.reading else {
            report.omit(Omission::Deleted(preserved.topic.name.clone()));
            continue;
        };
        let window = Window { since, until: reading.until };
        Check { recording, incidents, topic: &preserved.topic, history, reading, window }.run(report);
    }
}
