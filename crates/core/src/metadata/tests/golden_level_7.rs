//! The records of a guarded store and of checked mirrors in the golden logs. Fields of one type differ in some record, so that swapped tags show.

use super::*;
use crate::tier::OwnerEpoch;

/// For the state that the records of level 6 leave.
pub(super) fn guarded_store() -> Batch {
    let records = vec![
        Record::FeatureLevel { level: 7 },
        Record::TierOwner(TierOwner { epoch: OwnerEpoch::new(11, 12), has_yielded: true }),
        Record::TierPurge { topic: id(1), before_ms: Some(0) },
        Record::TierPurge { topic: id(2), before_ms: Some(8_000) },
        Record::TierPurge { topic: id(2), before_ms: None },
        Record::TierPurge { topic: id(3), before_ms: Some(9_000) },
        reach(1, 1, true),
        Record::TierReach { node: NodeId(1), report: None },
        reach(2, 4, true),
        reach(3, 3, false),
        Record::Mirror(MirrorRecord::Exclusions {
            mirror: "old".to_owned(),
            exclusions: Exclusions { topics: "__.*".to_owned(), groups: "console-.*".to_owned() },
        }),
        note(NoteKind::Accepted, "taken:urd", false),
        note(NoteKind::Skipped, "verdandi", false),
        note(NoteKind::Deleted, "skuld", false),
        note(NoteKind::Deleted, "again", false),
        note(NoteKind::Deleted, "again", true),
        Record::Mirror(MirrorRecord::Settings {
            id: id(2),
            copied: CopiedSettings {
                inherited: ["cleanup.policy".to_owned(), "retention.ms".to_owned()].into(),
                optional: [("segment.ms".to_owned(), "1000".to_owned())].into(),
            },
        }),
    ];
    Batch { records }
}

fn reach(node: i32, epoch: i64, is_found: bool) -> Record {
    let report = ReachReport { store: Uuid::from_u128(50), broker_epoch: BrokerEpoch(epoch), is_found };
    Record::TierReach { node: NodeId(node), report: Some(report) }
}

fn note(kind: NoteKind, subject: &str, is_removed: bool) -> Record {
    Record::Mirror(MirrorRecord::Note {
        mirror: "old".to_owned(),
        kind,
        subject: subject.to_owned(),
        is_removed,
    })
}
