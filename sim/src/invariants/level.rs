//! `feature-level`: until the level is raised, the previous release can read each entry and each snapshot (KAFKA-16583). All
//! nodes of a world run the current build, which reads newer formats too, so this check has its own decoder.
//!
//! # Not covered
//!
//! - The decoder does not look into nested messages, or at the names of settings.

use norn_core::metadata::{Batch, FeatureLevel, Record, State};

use super::{Checked, ensure};

const CHECKER: &str = "feature-level";
/// The kinds of records of feature level 8, each with its highest tag. All have version 1.
const KINDS: [(u64, u64); 38] = [
    (1, 1),
    (2, 1),
    (3, 15),
    (4, 3),
    (5, 2),
    (6, 12),
    (7, 9),
    (8, 1),
    (9, 4),
    (10, 3),
    (11, 5),
    (12, 0),
    (20, 2),
    (21, 3),
    (22, 4),
    (23, 1),
    (40, 4),
    (41, 1),
    (42, 8),
    (60, 7),
    (61, 2),
    (62, 1),
    (70, 4),
    (71, 3),
    (80, 14),
    (81, 4),
    (82, 2),
    (83, 3),
    (84, 2),
    (85, 2),
    (90, 2),
    (91, 2),
    (92, 2),
    (93, 3),
    (94, 4),
    (95, 3),
    (100, 2),
    (101, 1),
];
/// The bytes before the records of an entry or a chunk, and those after the records of a chunk.
const FORMAT_LEN: usize = 2;
const CHECKSUM_LEN: usize = 4;

#[derive(Default)]
pub(super) struct LevelCheck {
    /// Whether a controller has proposed the highest level.
    is_raised: bool,
}

impl LevelCheck {
    pub fn proposed(&mut self, command: &[u8]) -> Checked {
        if self.is_raised {
            return Ok(());
        }
        let records = Batch::decode(command).map(|batch| batch.records).unwrap_or_default();
        self.is_raised = records.contains(&Record::FeatureLevel { level: FeatureLevel::HIGHEST.0 });
        let new = first_new(command.get(FORMAT_LEN..).unwrap_or_default());
        ensure(self.is_raised || new.is_none(), CHECKER, || {
            format!("a metadata entry contains data of a later feature level: {}", new.unwrap_or_default())
        })
    }

    pub fn snapshot(state: &State) -> Checked {
        if state.image().has_level(FeatureLevel::HIGHEST) {
            return Ok(());
        }
        let new = state
            .snapshot(1 << 20)
            .find_map(|chunk| first_new(&chunk[FORMAT_LEN..chunk.len() - CHECKSUM_LEN]));
        ensure(new.is_none(), CHECKER, || {
            format!("a metadata snapshot contains data of a later feature level: {}", new.unwrap_or_default())
        })
    }
}

/// Describes the first record kind, version or field that feature level 8 does not support.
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
            if key >> 3 > *tag_max {
                return Some(format!("a record of kind {kind} with the field {}", key >> 3));
            }
            // Protobuf's wire types: a varint, eight bytes, bytes with their length, and four bytes.
            let skipped = match key & 0b111 {
                0 => {
                    varint(&mut fields);
                    0
                }
                1 => 8,
                2 => varint(&mut fields) as usize,
                _ => 4,
            };
            fields = fields.get(skipped..).unwrap_or_default();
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
        let new: [&[u8]; 3] = [&[24, 1, 0], &[6, 2, 0], &[6, 1, 3, 13 << 3 | 2, 1, 4]];
        assert_eq!(new.map(|more| holds(&mut check, more)), [false; 3]);
        check
            .proposed(
                &Batch { records: vec![Record::FeatureLevel { level: FeatureLevel::HIGHEST.0 }] }.encode(),
            )
            .unwrap();
        assert_eq!(new.map(|more| holds(&mut check, more)), [true; 3]);
    }
}
