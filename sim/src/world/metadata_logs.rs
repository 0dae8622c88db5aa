//! After the faults: the metadata logs on the brokers' disks have the same entries (`raft-safety`), the same metadata result from
//! them (`image-equal`), all replicas are in sync (`under-replicated`), and each voter whose disk was replaced votes again
//! (`votes-restored`).

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use madsim::runtime::Handle;
use norn_core::metadata::{Image, Topic};
use norn_env::clock;
use norn_env::disk::Disk;
use norn_node::controller::{StoredBatch, StoredMetadata};
use norn_protocol::topic::TopicName;
use norn_protocol::types::NodeId;

use super::BrokerHost;
use super::replicas::{AGREED_WITHIN, POLL_INTERVAL};
use super::stored::pairs;
use crate::report::Finding;
use crate::world::FaultLog;

/// The metadata log of one broker.
#[derive(Default)]
struct StoredLog {
    broker: String,
    /// Index of the last entry that the broker knew to be committed.
    committed: u64,
    last: u64,
    /// The entries that are left, by index.
    entries: BTreeMap<u64, StoredBatch>,
    /// The checksum of the metadata after the last entry.
    digest: u32,
    /// The partitions whose replicas are not all in sync.
    under_replicated: Vec<(TopicName, i32)>,
    /// The nodes whose former disks still have their votes.
    without_vote: Vec<u64>,
}

/// Waits until all logs agree, and reports the remaining differences. A violation of Raft's safety is reported at once.
pub async fn differences(brokers: &[BrokerHost], fault_log: &FaultLog) -> Vec<Finding> {
    if brokers.len() < 2 {
        return vec![];
    }
    let deadline = clock::now() + AGREED_WITHIN;
    loop {
        let mut logs = vec![];
        let mut unread = None;
        for broker in brokers {
            match read(broker).await {
                Ok(log) => logs.push(log),
                Err(reason) => {
                    unread = Some(format!("the metadata log of {} cannot be read: {reason}", broker.name()))
                }
            }
        }
        if let Some(contradiction) = contradiction(&logs) {
            return vec![Finding::new("raft-safety", contradiction)];
        }

        let different =
            unread.or_else(|| difference(&logs)).map(|detail| Finding::new("image-equal", detail));
        let lagging = || Some(Finding::new("under-replicated", under_replicated(&logs, fault_log)?));
        let voteless = || Some(Finding::new("votes-restored", without_vote(&logs)?));
        let Some(finding) = different.or_else(lagging).or_else(voteless) else { return vec![] };
        if clock::now() >= deadline {
            return vec![finding];
        }
        clock::sleep(POLL_INTERVAL).await;
    }
}

/// The members of the cluster among all hosts, beside the one with this index.
fn other_members(hosts: &[BrokerHost], index: usize) -> impl Iterator<Item = &BrokerHost> {
    hosts.iter().filter(move |host| host.index != index && host.is_member())
}

/// Returns whether the cluster can afford to lose the broker's disks. The other nodes' metadata logs must list it in no ISR, so
/// that it cannot have the last complete replica, and all configured voters among them must have their votes. Returns false if
/// one of the logs cannot be read, because it may have the newest entries.
///
/// The broker may be in an ELR only if the controller `learns_of_loss`, as it does from the new id of a data directory. Under
/// `flush.mode=async` not even then: if the others lose power first, the controller counts on this replica alone.
pub async fn is_redundant(brokers: &[BrokerHost], broker: usize, learns_of_loss: bool) -> bool {
    let node = NodeId(broker as i32 + 1);
    for other in other_members(brokers, broker) {
        let is_sync_by_default = other.setting("flush.mode").is_none_or(|mode| mode == "sync");
        let lists_it_nowhere = move |stored: StoredMetadata| {
            if stored.members().replacements().any(|replacement| replacement.node != node.0 as u64) {
                return Ok(false);
            }
            let state = stored.state(stored.last()).map_err(|error| error.to_string())?;
            let is_nowhere = state.image().topics().all(|topic| {
                let is_sync =
                    topic.configs.get("flush.mode").map_or(is_sync_by_default, |mode| mode == "sync");
                let may_be_eligible = learns_of_loss && is_sync;
                topic.partitions().all(|(_, partition)| {
                    !partition.isr.contains(&node) && (may_be_eligible || !partition.elr.contains(&node))
                })
            });
            Ok(is_nowhere)
        };
        if !other.serves() || read_stored(other, lists_it_nowhere).await != Ok(true) {
            return false;
        }
    }
    brokers.len() > 1
}

/// The newest metadata of each other broker. `None` unless all of them serve, and so have reported what their starts have found.
pub async fn images_of_others(brokers: &[BrokerHost], broker: usize) -> Option<Vec<Image>> {
    let others = || other_members(brokers, broker);
    let mut images = vec![];
    for other in others() {
        if !other.serves() {
            return None;
        }
        images.push(read_image(other).await.ok()?);
    }
    others().all(BrokerHost::serves).then_some(images)
}

/// Whether the others can do without the broker's metadata log: all serve with logs that can be read, and vote if they should.
pub async fn others_vote(brokers: &[BrokerHost], broker: usize) -> bool {
    let others = || other_members(brokers, broker);
    let processes = || others().map(|other| other.monitor().map(|_| other.incarnation())).collect::<Vec<_>>();
    let before = processes();
    let node = broker as u64 + 1;
    for other in others() {
        let all_vote = move |stored: StoredMetadata| {
            Ok(stored.members().replacements().all(|replacement| replacement.node == node))
        };
        if other.monitor().is_none() || read_stored(other, all_vote).await != Ok(true) {
            return false;
        }
    }
    // Another fault may have stopped one of them meanwhile, to corrupt its log too.
    !before.contains(&None) && processes() == before
}

/// Whether all replicas of one of the topic's partitions are in one rack, though there are several.
pub async fn is_in_one_rack(brokers: &[BrokerHost], topic: &str) -> bool {
    let rack_of = |broker: &BrokerHost| broker.spec.config.get("broker.rack").cloned();
    let racks: BTreeMap<_, _> = brokers
        .iter()
        .filter(|broker| broker.is_broker())
        .map(|broker| (broker.node(), rack_of(broker)))
        .collect();
    let has_several = racks.values().any(|rack| rack.is_some() && Some(rack) != racks.values().next());
    if !has_several {
        return false;
    }

    let Some(reader) = brokers.iter().find(|broker| broker.is_running()) else { return false };
    let Ok(image) = read_image(reader).await else { return false };
    let Some(topic) = image.topic_by_name(topic) else { return false };
    topic.partitions().any(|(_, partition)| {
        let mut racks = partition.replicas.iter().filter_map(|node| racks.get(node));
        racks.next().is_some_and(|first| racks.all(|rack| rack == first))
    })
}

/// The replicas that a broker's own metadata give it: the name of each log's directory, with the topic's id.
pub async fn replicas_of(broker: &BrokerHost) -> Result<BTreeMap<String, String>, String> {
    let image = read_image(broker).await?;
    let mut replicas = BTreeMap::new();
    for topic in image.topics() {
        let here = topic.partitions().filter(|(_, partition)| partition.replicas.contains(&broker.node()));
        replicas.extend(here.map(|(index, _)| (format!("{}-{index}", topic.name), topic.id.to_string())));
    }
    Ok(replicas)
}

/// The metadata after the last entry of the broker's log.
async fn read_image(broker: &BrokerHost) -> Result<Image, String> {
    let newest = |stored: StoredMetadata| {
        let state = stored.state(stored.last()).map_err(|error| error.to_string())?;
        Ok(Image::clone(state.image()))
    };
    read_stored(broker, newest).await
}

async fn read(broker: &BrokerHost) -> Result<StoredLog, String> {
    let name = broker.name();
    read_stored(broker, move |stored| {
        let last = stored.last();
        let state = stored.state(last).map_err(|error| error.to_string())?;
        let entries: Result<Vec<_>, _> = stored.batches().collect();
        let entries = entries.map_err(|error| error.to_string())?;
        Ok(StoredLog {
            broker: name,
            committed: stored.committed(),
            last,
            entries: entries.into_iter().map(|entry| (entry.index, entry)).collect(),
            digest: state.digest(),
            under_replicated: partitions_out_of_sync(state.image()),
            without_vote: stored.members().replacements().map(|replacement| replacement.node).collect(),
        })
    })
    .await
}

/// Reads the log as a process beside the broker would.
async fn read_stored<T: Send + 'static>(
    broker: &BrokerHost,
    evaluate: impl FnOnce(StoredMetadata) -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let dir = broker.data_dirs().into_iter().next().unwrap_or_default();
    let node = Handle::current().get_node(broker.id).ok_or("there is no such node")?;
    let reading = node.spawn(async move {
        let disk = Disk::open(Path::new(&dir)).map_err(|error| error.to_string())?;
        let stored = StoredMetadata::read(&disk).await.map_err(|error| error.to_string())?;
        evaluate(stored.ok_or("the node has no stored metadata")?)
    });
    reading.await.unwrap_or_else(|_| Err("the node stopped during the read".to_owned()))
}

/// Describes two logs that violate Raft: a term has one leader, which writes one entry per index, and committed entries never
/// change.
fn contradiction(logs: &[StoredLog]) -> Option<String> {
    pairs(logs).find_map(|(one, other)| {
        let both = one.entries.values().filter_map(|entry| Some((entry, other.entries.get(&entry.index)?)));
        let committed = one.committed.min(other.committed);
        let mut differing =
            both.filter(|(here, there)| (here.term, &here.records) != (there.term, &there.records));
        let (here, there) =
            differing.find(|(here, there)| here.term == there.term || here.index <= committed)?;
        Some(format!("{} and {} have conflicting entries: {here:?} and {there:?}", one.broker, other.broker))
    })
}

/// Describes logs that end at different indexes, or yield different metadata.
fn difference(logs: &[StoredLog]) -> Option<String> {
    let (one, other) =
        pairs(logs).find(|(one, other)| (one.last, one.digest) != (other.last, other.digest))?;
    let [one, other] = [one, other].map(|StoredLog { broker, last, digest, .. }| {
        format!("{broker} has checksum {digest:08x} after entry {last}")
    });
    Some(format!("the metadata differs between nodes: {one}, {other}"))
}

fn partitions_out_of_sync(image: &Image) -> Vec<(TopicName, i32)> {
    let of_topic = |topic: &Arc<Topic>| {
        let lacking =
            topic.partitions().filter(|(_, partition)| partition.isr.len() < partition.replicas.len());
        lacking.map(|(index, _)| (topic.name.clone(), index.0)).collect::<Vec<_>>()
    };
    image.topics().flat_map(of_topic).collect()
}

/// Describes an under-replicated partition that no fault explains. After a bit flip, the records that a replica needs may be
/// missing on all others.
fn under_replicated(logs: &[StoredLog], fault_log: &FaultLog) -> Option<String> {
    let lacking = logs.first()?.under_replicated.iter();
    let mut found = lacking.filter(|(topic, index)| !fault_log.has_flipped(topic, *index));
    let (topic, index) = found.next()?;
    let others = found.count();
    Some(format!("{topic}-{index} and {others} other partitions are still under-replicated"))
}

fn without_vote(logs: &[StoredLog]) -> Option<String> {
    let node = logs.iter().find_map(|log| log.without_vote.first())?;
    Some(format!("node {node} has a new disk, but the vote still belongs to its old disk"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use norn_clients::broker_name;
    use norn_core::metadata::Record;

    fn log(broker: usize, committed: u64, terms: &[u64], digest: u32) -> StoredLog {
        let entry = |(index, term): (u64, &u64)| {
            let records = vec![Record::FeatureLevel { level: *term as u16 }];
            (index, StoredBatch { index, term: *term, committed: index <= committed, records })
        };
        let entries: BTreeMap<_, _> = (1..).zip(terms).map(entry).collect();
        let broker = broker_name(broker);
        let last = terms.len() as u64;
        StoredLog { broker, committed, last, entries, digest, ..StoredLog::default() }
    }

    #[test]
    fn logs_may_differ_behind_what_is_committed_for_a_while() {
        let longer = [log(0, 2, &[1, 1, 2], 7), log(1, 2, &[1, 1, 3], 8)];
        assert_eq!(contradiction(&longer), None);
        assert!(difference(&longer).is_some());
        let lost = [log(0, 3, &[1, 1, 2], 7), log(1, 3, &[1, 1, 3], 8)];
        assert!(contradiction(&lost).is_some());
        let mut two_leaders = longer;
        two_leaders[1] = log(1, 2, &[1, 1, 2], 7);
        assert_eq!(contradiction(&two_leaders).or(difference(&two_leaders)), None);
        two_leaders[1].entries.get_mut(&3).unwrap().records.clear();
        assert!(contradiction(&two_leaders).is_some());
    }
}
