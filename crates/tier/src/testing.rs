//! Metadata, logs and directories for the tests of this crate.

use std::{collections::BTreeSet, path::PathBuf};

use norn_core::{
    metadata::{Batch, Image, Partition, PartitionEpoch, Record, State, Tier, TopicConfig},
    record_rules::RecordRules,
};
use norn_env::{disk::Disk, rand};
use norn_log::{
    LogConfig, LogId,
    dir::{DirConfig, LogDir},
};
use norn_partition::partition::View;
use norn_protocol::types::{LeaderEpoch, NodeId, PartitionIndex, TopicId};
use uuid::Uuid;

pub const NODE: NodeId = NodeId(1);
pub const TOPIC: TopicId = TopicId(Uuid::from_u128(7));
pub const INDEX: PartitionIndex = PartitionIndex(0);

pub fn image_of(records: Vec<Record>) -> Image {
    let mut state = State::new();
    state.apply(1, &Batch { records }).unwrap();
    state.image().clone()
}

/// The records of a topic with one tiered partition, which [`NODE`] leads.
pub fn led_topic(name: &str, leader_epoch: LeaderEpoch) -> Vec<Record> {
    let partition = Partition {
        replicas: vec![NODE],
        directories: vec![Uuid::nil()],
        isr: BTreeSet::from([NODE]),
        leader: Some(NODE),
        leader_epoch,
        partition_epoch: PartitionEpoch(0),
        elr: BTreeSet::new(),
        last_unclean_epoch: LeaderEpoch::NONE,
        reassignment: None,
    };
    vec![
        Record::Topic { id: TOPIC, name: name.into() },
        Record::Partition { topic: TOPIC, index: INDEX, partition },
        Record::Tier { topic: TOPIC, index: INDEX, tier: Tier::default() },
    ]
}

/// Runs `test` in a new directory, and removes that directory unless the test panics.
pub async fn in_directory<F: Future>(test: impl FnOnce(PathBuf) -> F) -> F::Output {
    let parent = Disk::open(&std::env::temp_dir()).unwrap();
    let name = format!("norn-tier-{:016x}", rand::u64());
    parent.create_dir_all(&name).await.unwrap();
    let output = test(parent.root().join(&name)).await;
    parent.remove_dir(&name).await.unwrap();
    output
}

/// The view of a replica with an empty log. The log's files are gone, so it cannot be read.
pub async fn empty_view() -> View {
    in_directory(|root| async move {
        let (dir, task) = LogDir::open(Disk::open(&root).unwrap(), DirConfig::default()).await.unwrap();
        let id = LogId { topic: "t".into(), partition: INDEX.0, topic_id: TOPIC };
        let (log, _) = dir.open_log(id, LogConfig::default(), false, &mut |_| {}).await.unwrap();
        let view = View::before_start(&log, RecordRules::of(&TopicConfig::default()));

        // The directory's task must not create files during the removal.
        drop(log);
        dir.close().await.unwrap();
        task.await.unwrap().unwrap();
        view
    })
    .await
}
