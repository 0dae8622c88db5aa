//! Invariants that relate a node's facts, its health issues and its log lines.

use std::collections::BTreeSet;
use std::time::Instant;

use super::{Change, Facts, HealthIssue, HealthIssues, NodeId, SILENT_FOR, Subject};

/// Checks a step that has replaced the report `before`, and has returned `changes`.
pub(super) fn check_step(
    issues: &HealthIssues,
    before: &[HealthIssue],
    changes: &[Change],
    facts: &Facts<'_>,
    now: Instant,
) {
    let mut logged: BTreeSet<Subject> = before.iter().map(|issue| issue.subject).collect();
    for change in changes {
        let is_news = match change {
            Change::Began(issue) => logged.insert(issue.subject),
            Change::Ended(subject) => logged.remove(subject),
        };
        assert!(is_news, "the start and the end of a health issue must each be logged once");
    }
    let reported: BTreeSet<Subject> = issues.reported.iter().map(|issue| issue.subject).collect();
    assert_eq!(logged, reported, "each change of the reported health issues must be logged");

    for (subject, since) in &issues.since {
        assert!(has_cause(*subject, facts, now), "each health issue must have a cause: {subject:?}");
        let has_lasted = *since + subject.reported_after() <= now;
        assert_eq!(
            reported.contains(subject),
            has_lasted,
            "a health issue must be reported exactly if it has lasted for its grace period: {subject:?}"
        );
    }

    let candidates = [Subject::NoQuorum, Subject::Isolated, Subject::Frozen, Subject::StalledShares]
        .into_iter()
        .chain([Subject::BootstrapsAlone])
        .chain(facts.image.registrations().map(|broker| Subject::Fenced(broker.node)))
        .chain(facts.unreachable.keys().map(|(node, link)| Subject::Unreachable(*node, *link)))
        .chain(facts.conflicts.keys().copied().map(Subject::Conflict))
        .chain(facts.stuck.keys().copied().map(Subject::Stuck))
        .chain(facts.blocked_removals.keys().copied().map(Subject::BlockedRemoval));
    for subject in candidates.filter(|subject| has_cause(*subject, facts, now)) {
        assert!(issues.since.contains_key(&subject), "each health issue must be tracked: {subject:?}");
    }

    for issue in &issues.reported {
        if let Subject::Fenced(node) = issue.subject {
            let is_broker = facts.image.is_broker(node);
            assert_ne!(
                issue.text.starts_with("controller"),
                is_broker,
                "the message about a fenced node must name the node's role"
            );
            assert_eq!(
                issue.text.starts_with("this"),
                is_broker && node == facts.node,
                "the message about a fenced broker must say whether it is this broker"
            );
        }
    }
}

fn has_cause(subject: Subject, facts: &Facts<'_>, now: Instant) -> bool {
    let image = facts.image;
    let has_responsibilities =
        |node: NodeId| node == facts.node || facts.voters.contains(&node) || image.replicas_on(node).all > 0;
    match subject {
        Subject::NoQuorum => now.saturating_duration_since(facts.quorum_at) >= SILENT_FOR,
        Subject::Isolated => facts.isolated.count > 0,
        Subject::Fenced(node) => {
            image.broker(node).is_some_and(|broker| broker.fenced) && has_responsibilities(node)
        }
        Subject::Unreachable(node, link) => {
            facts.unreachable.contains_key(&(node, link))
                && (image.is_alive(node) || has_responsibilities(node))
        }
        Subject::Stuck(node) => facts.stuck.contains_key(&node) && image.is_alive(node),
        Subject::Frozen => !facts.frozen.is_empty(),
        Subject::BlockedRemoval(node) => facts.blocked_removals.contains_key(&node) && image.is_leaving(node),
        Subject::StalledShares => facts.stalled_shares.count > 0,
        Subject::Conflict(node) => facts.conflicts.contains_key(&node),
        Subject::BootstrapsAlone => {
            facts.bootstraps_alone && facts.voters.len() > usize::from(facts.voters.contains(&facts.node))
        }
        _ => false,
    }
}
