//! The records of tiers and mirrors in the golden logs. Fields of one type differ in some record, so that swapped tags show.

use norn_protocol::types::Offset;

use super::*;
use crate::Millis;
use crate::acl::{Acl, Operation, PatternType, Permission, ResourceType};
use crate::tier::{FencingToken, ObjectId, Span};

/// For a state with the topics 1 and 2, of which the first has two partitions.
pub(super) fn tiers_and_mirrors() -> Batch {
    Batch { records: [vec![Record::FeatureLevel { level: 6 }], for_tiers(), for_mirrors()].concat() }
}

fn for_tiers() -> Vec<Record> {
    let trimmed = Tier {
        start: Offset(10),
        end: Offset(30),
        end_epoch: LeaderEpoch(2),
        bytes: 900,
        oldest: Span { next: Offset(20), bytes: 400, newest_ms: 5_000 },
        newest_ms: 6_000,
        manifest: Some(ObjectId { sequence: 7, epoch: LeaderEpoch(3), nonce: 8 }),
        is_trimmed: true,
        is_outdated: false,
        generation: 4,
        ..Tier::default()
    };
    let outdated = Tier {
        end_epoch: LeaderEpoch::NONE,
        manifest: None,
        is_trimmed: false,
        is_outdated: true,
        ..trimmed
    };
    vec![
        Record::TierStore(TierStore {
            id: Uuid::from_u128(50),
            fencing_token: FencingToken(9),
            is_superseded: true,
            is_inherited: false,
        }),
        Record::Tier { topic: id(1), index: PartitionIndex(0), tier: trimmed },
        Record::Tier { topic: id(1), index: PartitionIndex(1), tier: outdated },
        Record::DeletedTier { topic: id(3), is_purged: false },
        Record::DeletedTier { topic: id(4), is_purged: false },
        Record::DeletedTier { topic: id(4), is_purged: true },
    ]
}

fn for_mirrors() -> Vec<Record> {
    let acl = Acl {
        principal: "User:app".to_owned(),
        resource_type: ResourceType::Topic,
        pattern: PatternType::Prefixed,
        name: "urd".to_owned(),
        host: "*".to_owned(),
        operation: Operation::Describe,
        permission: Permission::Allow,
    };
    let records = [
        defined("old", true),
        defined("gone", false),
        MirrorRecord::Mirror { name: "gone".to_owned(), mirror: None },
        staged(1, MirrorStage::Copying),
        MirrorRecord::Topic { id: id(1), origin: None },
        staged(1, MirrorStage::Promoted { is_forced: true, ends: vec![Offset(30), Offset::NONE] }),
        staged(2, MirrorStage::Halted { reason: "deleted".to_owned() }),
        MirrorRecord::Acl { acl: acl.clone(), mirror: None },
        MirrorRecord::Acl { acl: acl.clone(), mirror: Some("old".to_owned()) },
    ];
    [Record::Acl { acl, is_removed: false }].into_iter().chain(records.map(Record::Mirror)).collect()
}

fn defined(name: &str, acls: bool) -> MirrorRecord {
    let options = MirrorOptions {
        from: Some("localhost:9092".to_owned()),
        topics: "t.*".to_owned(),
        groups: "g.*".to_owned(),
        acls,
        rate: Some(1_000),
    };
    let mirror = Mirror {
        name: name.to_owned(),
        id: Uuid::from_u128(60),
        source_cluster: "source".to_owned(),
        options,
        epoch: 5,
        was_promoted: !acls,
    };
    MirrorRecord::Mirror { name: name.to_owned(), mirror: Some(Box::new(mirror)) }
}

fn staged(n: u128, stage: MirrorStage) -> MirrorRecord {
    let origin = Mirrored {
        mirror: "old".to_owned(),
        source_id: id(70 + n),
        stage,
        caught_up_at: Millis(7_000),
        may_lack_tombstones: true,
    };
    MirrorRecord::Topic { id: id(n), origin: Some(origin) }
}
