//! Metadata logs and snapshots that a released build wrote. Every later build must come to the same state.
//!
//! If a test here fails, a record that is in the logs of running clusters has another encoding or another meaning than it
//! had: nodes of two builds would disagree, and a restart would change the cluster. Do not write the files anew. Give the
//! record a new version, kind or field instead, and add files of that format beside these.

use super::golden_level_6::tiers_and_mirrors;
use super::golden_level_7::guarded_store;
use super::golden_level_8::safeguards;
use super::golden_level_9::safe_defaults;
use super::*;

/// A log, the snapshot of its state, and the digest of that state.
struct Golden {
    name: &'static str,
    log: &'static [u8],
    snapshot: &'static [u8],
    digest: &'static str,
    story: fn() -> Vec<Batch>,
}

macro_rules! golden {
    ($name:literal, $story:ident) => {
        Golden {
            name: $name,
            log: include_bytes!(concat!("golden/", $name, ".log")),
            snapshot: include_bytes!(concat!("golden/", $name, ".snapshot")),
            digest: include_str!(concat!("golden/", $name, ".digest")),
            story: $story,
        }
    };
}

const GOLDEN: [Golden; 6] = [
    golden!("v1", story),
    golden!("v1-failover", failover_story),
    golden!("v1-level-6", level_6_story),
    golden!("v1-level-7", level_7_story),
    golden!("v1-level-8", level_8_story),
    golden!("v1-level-9", level_9_story),
];

/// The length of a snapshot's chunk, so that there are several.
const CHUNK_BYTES: usize = 200;

/// Batches with each kind of record of the log.
fn story() -> Vec<Batch> {
    let fence = |node, epoch, fenced| Record::BrokerRegistrationChange {
        node: NodeId(node),
        epoch: BrokerEpoch(epoch),
        fenced,
    };
    let own = ConfigResource::Broker(NodeId(2));
    let all = ConfigResource::ClusterDefault;
    let of_topic = |n| ConfigResource::Topic(id(n));
    let batches = [
        vec![Record::Cluster { cluster_id: "norns".to_owned() }, Record::FeatureLevel { level: 1 }],
        vec![broker(1, 1)],
        vec![broker(2, 2)],
        vec![broker_with_all_fields(3, 3)],
        vec![topic(1, "urd"), partition(1, 0, &[1, 2]), partition(1, 1, &[2, 1]), outcome(1, 1, 0, 0)],
        vec![topic(2, "verdandi"), partition(2, 0, &[2]), config(of_topic(2), "retention.ms", Some("5"))],
        vec![topic(3, "skuld.gone"), partition(3, 0, &[1]), config(of_topic(3), "retention.ms", Some("6"))],
        vec![config(of_topic(1), "cleanup.policy", Some("compact")), outcome(1, 1, 2, 1)],
        vec![config(of_topic(2), "retention.ms", None), config(of_topic(2), "segment.ms", Some("9"))],
        vec![config(own, "message.max.bytes", Some("7")), config(all, "log.retention.ms", Some("8"))],
        vec![config(own, "log.segment.bytes", Some("1")), config(own, "log.segment.bytes", None)],
        vec![Record::RemoveTopic { id: id(3) }],
        vec![producer_ids(1_000), outcome(2, 2, 5, 5)],
        vec![Record::NoOp],
        vec![fence(2, 2, true), change(1, 1, Some(1), (1, 1), &[1]), change(2, 0, None, (1, 1), &[2])],
        vec![fence(3, 3, false), change(1, 0, Some(1), (0, 1), &[1])],
        vec![directories(1, 1, &[101, 102]), in_directory(1, 1, 1, 102), shutdown(2, 2)],
        vec![broker(2, 4), change(2, 0, Some(2), (2, 2), &[2]), outcome(2, 4, 0, 0)],
    ];
    batches.map(|records| Batch { records }).into()
}

fn level_6_story() -> Vec<Batch> {
    story().into_iter().chain([tiers_and_mirrors()]).collect()
}

fn level_7_story() -> Vec<Batch> {
    level_6_story().into_iter().chain([guarded_store()]).collect()
}

fn level_8_story() -> Vec<Batch> {
    level_7_story().into_iter().chain([safeguards()]).collect()
}

fn level_9_story() -> Vec<Batch> {
    level_8_story().into_iter().chain([safe_defaults()]).collect()
}

/// The partition or change with these eligible leader replicas and this last unclean epoch.
fn with_elr(mut record: Record, elr: &[i32], unclean: i32) -> Record {
    let fields = match &mut record {
        Record::Partition { partition, .. } => (&mut partition.elr, &mut partition.last_unclean_epoch),
        Record::PartitionChange { change, .. } => (&mut change.elr, &mut change.last_unclean_epoch),
        other => unreachable!("{} has no ELR", other.name()),
    };
    *fields.0 = elr.iter().copied().map(NodeId).collect();
    *fields.1 = LeaderEpoch(unclean);
    record
}

/// A partition without a leader, in epochs above 0, whose directories are unknown.
fn offline_partition(n: u128, index: i32) -> Record {
    let partition = Partition {
        isr: [NodeId(3)].into(),
        leader: None,
        leader_epoch: LeaderEpoch(5),
        partition_epoch: PartitionEpoch(8),
        ..Partition::create([3, 0, 1].map(NodeId).into(), |_| true)
    };
    Record::Partition { topic: id(n), index: PartitionIndex(index), partition }
}

/// The values that [`story`] lacks, or overwrites before its end. Each change that is checked is the last one of its partition
/// or broker, since only the final state has a digest.
fn failover_story() -> Vec<Batch> {
    let fence = Record::BrokerRegistrationChange { node: NodeId(1), epoch: BrokerEpoch(2), fenced: true };
    let own = ConfigResource::Broker(NodeId(0));
    let all = ConfigResource::ClusterDefault;
    let emptied = ConfigResource::Broker(NodeId(1));
    let none = LeaderEpoch::NONE.0;
    let batches = [
        vec![Record::Cluster { cluster_id: "norns".to_owned() }, Record::FeatureLevel { level: 1 }],
        vec![broker(0, 1), broker(1, 2), broker(2, 3), broker_with_all_fields(3, 4)],
        [topic(1, "urd")].into_iter().chain((0..6).map(|index| partition(1, index, &[0, 1, 2]))).collect(),
        vec![topic(2, "verdandi"), with_elr(offline_partition(2, 0), &[0, 1], 3), offline_partition(2, 1)],
        // An ELR begins, changes and ends.
        (0..3).map(|index| with_elr(change(1, index, Some(0), (0, 1), &[0]), &[1, 2], none)).collect(),
        vec![with_elr(change(1, 1, Some(2), (1, 2), &[2]), &[0], none)],
        vec![change(1, 2, Some(0), (0, 2), &[0, 1, 2])],
        // Unclean elections: one in epoch 0, one that a clean one follows, and a partition that goes offline after one.
        vec![with_elr(change(1, 3, Some(0), (0, 1), &[0]), &[], 0)],
        vec![with_elr(change(1, 4, Some(1), (1, 1), &[1]), &[], 1)],
        vec![with_elr(change(1, 4, Some(2), (2, 2), &[1, 2]), &[], 1)],
        vec![with_elr(change(1, 5, Some(1), (1, 1), &[1]), &[], 1)],
        vec![with_elr(change(1, 5, None, (4, 6), &[2]), &[0], 3)],
        vec![in_directory(2, 0, 0, 100), in_directory(1, 0, 2, 0)],
        vec![fence, shutdown(2, 3), directories(0, 1, &[]), directories(3, 4, &[104, 103])],
        vec![config(own, "log.retention.ms", Some("")), config(all, "min.insync.replicas", Some("2"))],
        vec![config(emptied, "log.segment.bytes", Some("1")), config(all, "log.retention.ms", Some("8"))],
        vec![config(emptied, "log.segment.bytes", None), config(all, "log.retention.ms", None)],
        vec![config(all, "min.insync.replicas", Some("3"))],
        // The name of a removed topic is free.
        vec![topic(3, "skuld"), partition(3, 0, &[1]), Record::RemoveTopic { id: id(3) }, topic(4, "skuld")],
        vec![producer_ids(1_000), producer_ids(2_000)],
        // Outcomes out of order, and one whose sender claims to have it already.
        vec![outcome(0, 1, 3, 1), outcome(0, 1, 1, 0), outcome(0, 1, 4, 2), outcome(1, 2, 7, 9)],
    ];
    batches.map(|records| Batch { records }).into()
}

/// Entries or chunks, each behind its length.
fn joined(parts: impl IntoIterator<Item = Bytes>) -> Vec<u8> {
    let mut out = vec![];
    for part in parts {
        out.extend_from_slice(&(part.len() as u32).to_be_bytes());
        out.extend_from_slice(&part);
    }
    out
}

fn split(mut bytes: &[u8]) -> Vec<&[u8]> {
    let mut parts = vec![];
    while let Some((len, rest)) = bytes.split_first_chunk() {
        let (part, rest) = rest.split_at(u32::from_be_bytes(*len) as usize);
        parts.push(part);
        bytes = rest;
    }
    parts
}

fn state_of(entries: &[Batch]) -> State {
    let mut state = State::new();
    for (index, batch) in (1..).zip(entries) {
        state.apply(index, batch).unwrap();
    }
    state
}

fn text(state: &State) -> String {
    format!("{:08x}\n", state.digest())
}

impl Golden {
    fn state(&self) -> State {
        state_of(&split(self.log).into_iter().map(|entry| Batch::decode(entry).unwrap()).collect::<Vec<_>>())
    }

    /// Writes the files anew, which is right only until a build that writes their format is released.
    #[expect(clippy::disallowed_methods, reason = "it writes into the source tree")]
    fn write(&self) {
        let path = format!("{}/src/metadata/tests/golden/{}", env!("CARGO_MANIFEST_DIR"), self.name);
        let story = (self.story)();
        let state = state_of(&story);
        std::fs::write(format!("{path}.log"), joined(story.iter().map(Batch::encode))).unwrap();
        std::fs::write(format!("{path}.snapshot"), joined(state.snapshot(CHUNK_BYTES))).unwrap();
        std::fs::write(format!("{path}.digest"), text(&state)).unwrap();
    }
}

#[test]
fn each_golden_log_makes_the_state_that_it_made_when_it_was_written() {
    for golden in GOLDEN {
        let name = golden.name;
        assert_eq!(text(&golden.state()), golden.digest, "a record of {name}.log has another meaning");
    }
}

#[test]
fn each_golden_snapshot_holds_the_state_of_its_log() {
    for golden in GOLDEN {
        let name = golden.name;
        let restored = State::restore(split(golden.snapshot)).unwrap();
        assert_eq!(text(&restored), golden.digest, "a record of {name}.snapshot has another meaning");
        assert_eq!(restored, golden.state(), "{name}");
        assert_eq!(joined(restored.snapshot(CHUNK_BYTES)), golden.snapshot, "{name}");
    }
}

/// A build with `NORN_WRITE_GOLDEN_FILES=name` first writes the files of that name.
#[test]
fn each_golden_log_is_its_story() {
    for golden in GOLDEN {
        if option_env!("NORN_WRITE_GOLDEN_FILES") == Some(golden.name) {
            golden.write();
        }
        let entries: Vec<Bytes> = (golden.story)().iter().map(Batch::encode).collect();
        assert_eq!(split(golden.log), entries, "{}", golden.name);
    }
}

#[test]
fn the_golden_logs_have_each_kind_of_record() {
    let batches = GOLDEN.iter().flat_map(|golden| (golden.story)());
    let mut names: BTreeSet<_> =
        batches.flat_map(|batch| batch.records).map(|record| record.name()).collect();
    names.extend(["SnapshotHeaderRecord", "SnapshotFooterRecord"]);
    let later = [tiers_and_mirrors(), guarded_store(), safe_defaults()].map(|batch| batch.records);
    let kinds = [one_of_each_kind(), later.concat()].concat();
    assert_eq!(names, kinds.iter().map(Record::name).collect());
}
