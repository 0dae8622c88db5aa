//! Invariants of a mirror's decisions. Only debug builds check them.

use norn_protocol::types::Offset;

use super::convert::{Position, Run, source_epoch};
use super::plan::TopicUpdate;
use super::topics::{COPIED_SETTINGS, OPTIONAL_SETTINGS, TopicChange};
use super::translation::SourceSettings;
use crate::Millis;
use crate::metadata::{Mirrored, Topic};

/// Checks that converted runs describe their batches, and that a later leader would read the position `next` from them.
pub(super) fn check_runs(first: Offset, runs: &[Run], next: Position) {
    let mut read = Position { end: first, ..next };
    for run in runs {
        assert_eq!(run.first, read.end, "a run of batches must start where the previous one ends");
        assert!(!run.bytes.is_empty(), "a run must contain batches");
        let mut records = 0;
        for batch in run.batches() {
            read = Position { end: batch.header.next_offset(), epoch: source_epoch(&batch) };
            if !batch.header.is_control() {
                records += batch.header.record_count as u64;
            }
        }
        assert_eq!(run.records, records, "a run's record count must match its non-control batches");
    }
    assert_eq!(read, next, "the position follows from the log");
}

/// Checks that a note of progress is worth a record in the metadata.
pub(super) fn check_note(stored: &Mirrored, note: &TopicChange, step_ms_min: i64) {
    let TopicChange::CaughtUp { at_ms, may_lack_tombstones, .. } = note else { return };
    let has_advanced = Millis(*at_ms).since(stored.caught_up_at) >= step_ms_min;
    let adds_risk = *may_lack_tombstones && !stored.may_lack_tombstones;
    assert!(has_advanced || adds_risk, "a progress update must differ from what is stored: {note:?}");
}

/// Checks that the updates of one topic leave nothing to do about its settings.
pub(super) fn check_updates(topic: Option<&Topic>, source: Option<&SourceSettings>, updates: &[TopicUpdate]) {
    let Some(source) = source else { return };
    let former = topic.map(Topic::copied_settings);
    let mut origins = former;
    for update in updates.iter().filter(|update| update.copied.is_some()) {
        origins = update.copied.as_ref();
        assert!(
            origins != former || !update.unset.is_empty(),
            "an update must change the stored settings: {update:?}"
        );
        assert!(
            topic.is_some() || update.replicas == Some(source.replicas),
            "a new mirrored topic must request the source's replication factor"
        );
    }
    let origins = origins.expect("a new mirrored topic must record the origins of its settings");

    for name in COPIED_SETTINGS.into_iter().chain(OPTIONAL_SETTINGS) {
        let before = topic.and_then(|topic| topic.configs.get(name));
        let after = value_after(name, before, updates);
        if source.disputed.contains(name) {
            assert_eq!(after, before, "{name} must not change while the source's brokers disagree on it");
            continue;
        }

        let value = source.values.get(name);
        let wanted = value.map(|value| &value.text);
        assert!(
            wanted.is_none() || after == wanted,
            "a mirrored topic must get the source's value of {name}"
        );
        if OPTIONAL_SETTINGS.contains(&name) {
            assert_eq!(
                origins.optional.get(name),
                wanted,
                "the mirror must record the value that it set for {name}"
            );
        } else if let Some(value) = value {
            assert_ne!(
                origins.inherited.contains(name),
                value.is_own,
                "{name} must be marked inherited exactly if it is a default at the source"
            );
        }
    }
}

fn value_after<'a>(
    name: &str,
    mut value: Option<&'a String>,
    updates: &'a [TopicUpdate],
) -> Option<&'a String> {
    for update in updates {
        if let TopicChange::Create { configs, .. } | TopicChange::Configure { configs, .. } = &update.change {
            value = configs.get(name).or(value);
        }
        if update.unset.iter().any(|unset| unset == name) {
            value = None;
        }
    }
    value
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::LeaderEpoch;

    use super::*;
    use crate::mirror::skip_to;

    #[test]
    #[should_panic = "the position follows from the log"]
    fn an_epoch_that_the_batches_lack_is_noticed() {
        let gap = skip_to(Position { end: Offset(0), epoch: LeaderEpoch::NONE }, Offset(5)).unwrap();
        check_runs(Offset(0), &gap.runs, Position { epoch: LeaderEpoch(3), ..gap.next });
    }
}
