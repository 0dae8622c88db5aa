//! `feature-level`: until the level is raised, a build that supports only level 1 can read each entry, each snapshot
//! (KAFKA-16583) and the quorum's membership. All nodes of a world run the current build, which reads newer formats too, so this
//! check has its own decoder. A snapshot at level 6 has no record of level 7.
//!
//! # Not covered
//!
//! - The decoder knows only which metadata level 1 permits.

use norn_core::metadata::{Batch, FeatureLevel, MirrorRecord, Record, State};
use norn_quorum::Members;

use super::{ensure, Checked};

const CHECKER: &str = "feature-level";
/// The kinds of records of the first level, each with its highest tag. All have version 1.
const KINDS: [(u64, u64); 17] = [
    (1, 1),
    (2, 1),
    (3, 15),
    (4, 3),
    (5, 2),
    (6, 10),
    (7, 9),
    (8, 1),
    (9, 4),
    (10, 3),
    (11, 5),
    (12, 0),
    (20, 2),
    (21, 3),
    (22, 4),
    (100, 2),
    (101, 1),
];
/// The bytes before the records of an entry or a chunk, and those after the records of a chunk.
const FORMAT_LEN: usize = 2;
const CHECKSUM_LEN: usize = 4;

#[derive(Default)]
pub(super) struct LevelCheck {
    /// Whether a controller has proposed a higher level.
    is_raised: bool,
}

impl LevelCheck {
    pub fn proposed(&mut self, command: &[u8]) -> Checked {
        if self.is_raised {
            return Ok(());
        }
        let records = Batch::decode(command).map(|batch| batch.records).unwrap_or_default();
        self.is_raised = records.iter().any(|record| matches!(record, Record::FeatureLevel { level: 2.. }));
        let is_of_rate = |record: &&Record| matches!(record, Record::Config { name, value: Some(_), .. } if name.ends_with(".rate"));
        let setting = records.iter().find(is_of_rate).map(|record| format!("{record:?}"));
        let new = first_new(command.get(FORMAT_LEN..).unwrap_or_default()).or(setting);
        ensure(self.is_raised || new.is_none(), CHECKER, || {
            format!(
                "a metadata entry at feature level 1 contains data of a later level: {}",
                new.unwrap_or_default()
            )
        })
    }

    pub fn snapshot(state: &State) -> Checked {
        if state.image().feature_level() == FeatureLevel::TIERS_AND_MIRRORS {
            let new = state.records().find(|record| {
                matches!(record, Record::TierOwner(_) | Record::TierPurge { .. } | Record::TierReach { .. })
                    || matches!(
                        record,
                        Record::Mirror(
                            MirrorRecord::Exclusions { .. }
                                | MirrorRecord::Note { .. }
                                | MirrorRecord::Settings { .. }
                        )
                    )
            });
            return ensure(new.is_none(), CHECKER, || {
                format!("a metadata snapshot at feature level 6 contains data of a later level: {new:?}")
            });
        }
        if state.image().feature_level().0 > 1 {
            return Ok(());
        }
        let new = state
            .snapshot(1 << 20)
            .find_map(|chunk| first_new(&chunk[FORMAT_LEN..chunk.len() - CHECKSUM_LEN]));
        ensure(new.is_none(), CHECKER, || {
            format!(
                "a metadata snapshot at feature level 1 contains data of a later level: {}",
                new.unwrap_or_default()
            )
        })
    }

    pub fn members(&self, members: &Members) -> Checked {
        let has_address = members.raft_ids().any(|raft_id| members.address(raft_id).is_some());
        let is_old = !has_address && members.voting_nodes().iter().eq(members.founders().keys());
        ensure(self.is_raised || is_old, CHECKER, || {
            format!("the quorum's membership requires a feature level above 1: {members:?}")
        })
    }
}

/// Describes the first record kind, version or field that feature level 1 does not support.
fn first_new(mut records: &[u8]) -> Option<String> {
    while !records.is_empty() {
        let kind = varint(&mut records);
        let version = varint(&mut records);
        let len = varint(&mut records);
        let (mut fields, rest) = records.split_at(records.len().min(len as usize));
        records = rest;
        let Some((_, tag_max)) = KINDS.iter().find(|(known, _)| *known == kind && version == 1) else {
            return Some(format!("a record of kind {kind} and version {version}"));
        };
        while !fields.is_empty() {
            let key = varint(&mut fields);
            let value = varint(&mut fields);
            // The first level has only the wire types of varints (0) and of bytes with their length (2).
            if key >> 3 > *tag_max || key & 0b101 != 0 {
                return Some(format!("a record of kind {kind} with the field {}", key >> 3));
            }
            if key & 0b010 != 0 {
                fields = fields.get(value as usize..).unwrap_or_default();
            }
        }
    }
    None
}

fn varint(bytes: &mut &[u8]) -> u64 {
    let all = *bytes;
    let len = all.iter().position(|byte| byte & 0x80 == 0).map_or(all.len(), |last| last + 1);
    *bytes = &all[len..];
    all[..len].iter().rev().fold(0, |value, byte| value << 7 | u64::from(byte & 0x7f))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_kind_version_or_field_is_found_behind_known_records() {
        let known =
            Batch { records: vec![Record::Cluster { cluster_id: "c".repeat(300) }, Record::NoOp] }.encode();
        let holds =
            |check: &mut LevelCheck, more: &[u8]| check.proposed(&[&known[..], more].concat()).is_ok();
        let mut check = LevelCheck::default();
        assert!(holds(&mut check, &[6, 1, 3, 10 << 3 | 2, 1, 0xff]));
        let new: [&[u8]; 3] = [&[23, 1, 0], &[6, 2, 0], &[6, 1, 3, 11 << 3 | 2, 1, 4]];
        assert_eq!(new.map(|more| holds(&mut check, more)), [false; 3]);
        check.proposed(&Batch { records: vec![Record::FeatureLevel { level: 2 }] }.encode()).unwrap();
        assert_eq!(new.map(|more| holds(&mut check, more)), [true; 3]);
    }
}
