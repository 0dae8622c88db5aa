//! `norn metadata`: prints a node's metadata log, or the resulting metadata image, as JSON. Both are read from disk, so they can
//! be inspected even if the node does not start.

use std::io;
use std::path::{Path, PathBuf};

use norn_core::controller::Response;
use norn_core::metadata::{
    Broker, ConfigResource, CredentialId, Endpoint, MirrorRecord, NodeChanges, Partition, PartitionChange,
    Record,
};
use norn_core::quota::{Entity, Rates};
use norn_env::disk::Disk;
use norn_node::controller::{StoredMetadata, StoredMetadataError};
use norn_protocol::types::{LeaderEpoch, NodeId, PartitionId, format_uuid};
use serde::Serialize;
use serde_json::{Value, json};
use uuid::Uuid;

/// Why the metadata cannot be shown.
#[derive(Debug, thiserror::Error)]
pub enum MetadataError {
    #[error("{} has no metadata log: name the first directory of the log.dirs of a node", dir.display())]
    NoLog { dir: PathBuf },
    #[error("could not open {}: {source}", dir.display())]
    Open { dir: PathBuf, source: io::Error },
    #[error(transparent)]
    Read(#[from] StoredMetadataError),
}

/// One line of `norn metadata log`.
#[derive(Serialize)]
struct LogLine {
    index: u64,
    term: u64,
    /// Whether this node knows that the entry is committed.
    committed: bool,
    /// The entry's records. Empty for an entry that Raft writes for its own use.
    records: Vec<TypedRecord>,
}

/// A record as `kafka-dump-log.sh --cluster-metadata-decoder` prints it, with Kafka's names of fields.
#[derive(Serialize)]
struct TypedRecord {
    #[serde(rename = "type")]
    name: &'static str,
    data: Value,
}

/// Returns all entries of the log, one JSON object per line.
pub async fn log(dir: &Path) -> Result<String, MetadataError> {
    let stored = read(dir).await?;
    let lines = stored.batches().map(|batch| {
        let batch = batch?;
        let records = batch.records.iter().map(typed).collect();
        Ok(line(&LogLine { index: batch.index, term: batch.term, committed: batch.committed, records }))
    });
    lines.collect()
}

/// Returns the metadata image after entry `at` (by default the last entry) as records, one JSON object per line.
pub async fn image(dir: &Path, at: Option<u64>) -> Result<String, MetadataError> {
    let stored = read(dir).await?;
    let state = stored.state(at.unwrap_or(stored.last()))?;
    Ok(state.records().map(|record| line(&typed(&record))).collect())
}

#[expect(clippy::disallowed_methods, reason = "Disk::open would create the directory")]
async fn read(dir: &Path) -> Result<StoredMetadata, MetadataError> {
    let no_log = || MetadataError::NoLog { dir: dir.to_owned() };
    if !dir.is_dir() {
        return Err(no_log());
    }
    let disk = Disk::open(dir).map_err(|source| MetadataError::Open { dir: dir.to_owned(), source })?;
    StoredMetadata::read(&disk).await?.ok_or_else(no_log)
}

fn line(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("records have text keys") + "\n"
}

fn typed(record: &Record) -> TypedRecord {
    TypedRecord { name: record.name(), data: data(record) }
}

fn data(record: &Record) -> Value {
    match record {
        Record::Cluster { cluster_id } => json!({ "clusterId": cluster_id }),
        Record::FeatureLevel { level } => json!({ "featureLevel": level }),
        Record::RegisterBroker(broker) => registration(broker),
        Record::BrokerRegistrationChange { node, epoch, fenced } => {
            json!({ "brokerId": node, "brokerEpoch": epoch, "fenced": fenced })
        }
        Record::BrokerShutdown { node, epoch } => {
            json!({ "brokerId": node, "brokerEpoch": epoch, "inControlledShutdown": true })
        }
        Record::BrokerDirectories { node, epoch, directories } => {
            json!({ "brokerId": node, "brokerEpoch": epoch, "logDirs": ids(directories) })
        }
        Record::BrokerSettings { node, epoch, authorization, retention } => {
            let settings = &authorization.settings;
            json!({ "brokerId": node, "brokerEpoch": epoch, "authorization": settings, "retention": retention })
        }
        Record::UnregisterBroker { node } => json!({ "brokerId": node }),
        Record::NodeChanges(changes) => node_changes(changes),
        Record::Acl { acl, is_removed } => json!({ "acl": acl.to_string(), "removed": is_removed }),
        Record::Topic { id, name } => json!({ "topicId": id.to_string(), "name": &**name }),
        Record::Partition { topic, index, partition }
        | Record::PartitionReplicas { topic, index, partition } => {
            json!({ "topicId": topic.to_string(), "partitionId": index, "partition": whole(partition) })
        }
        Record::PartitionChange { topic, index, change } => {
            json!({ "topicId": topic.to_string(), "partitionId": index, "partition": changed(change) })
        }
        Record::ReplicaDirectory { topic, index, node, directory } => json!({
            "topicId": topic.to_string(),
            "partitionId": index,
            "brokerId": node,
            "directory": format_uuid(*directory),
        }),
        Record::TopicPlacement { id, placement } => json!({
            "topicId": id.to_string(),
            "replicationFactor": placement.factor,
            "minReplicationFactor": placement.factor_min,
            "manualPartitions": placement.manual,
        }),
        Record::RemoveTopic { id } => json!({ "topicId": id.to_string() }),
        Record::Config { resource, name, value } => setting(*resource, name, value.as_deref()),
        Record::Credential { id, credential } => credential_without_keys(id, credential.iterations),
        Record::RemoveCredential { user, mechanism } => {
            json!({ "name": user, "mechanism": mechanism.name() })
        }
        Record::CredentialCount { created } => json!({ "created": created }),
        Record::ProducerIds { node, broker_epoch, next } => {
            json!({ "brokerId": node, "brokerEpoch": broker_epoch, "nextProducerId": next })
        }
        Record::RequestOutcome { request, response, .. } => json!({
            "brokerId": request.node,
            "brokerEpoch": request.broker_epoch,
            "request": request.counter,
            "response": format!("{:?}", Response::decode(response)),
        }),
        Record::GroupConfig { group, name, value } => {
            json!({ "resourceType": "group", "resourceName": group, "name": name, "value": value })
        }
        Record::ClientQuota { entity, rates } => quotas(entity, rates),
        Record::Mirror(record) => mirror_json(record),
        Record::Tier { topic, index, tier } => {
            json!({ "topicId": topic.to_string(), "partitionId": index, "tier": tier })
        }
        Record::TierStore(store) => json!(store),
        Record::TierOwner(owner) => json!(owner),
        Record::TierPurge { topic, before_ms } => {
            json!({ "topicId": topic.to_string(), "beforeMs": before_ms })
        }
        Record::TierReach { node, report } => json!({ "brokerId": node, "report": report }),
        Record::DeletedTier { topic, is_purged } => {
            json!({ "topicId": topic.to_string(), "purged": is_purged })
        }
        Record::NoOp => json!({}),
        Record::SnapshotHeader { applied, last_broker_epoch } => {
            json!({ "lastAppliedIndex": applied, "lastBrokerEpoch": last_broker_epoch })
        }
        Record::SnapshotFooter { records } => json!({ "records": records }),
    }
}

fn mirror_json(record: &MirrorRecord) -> Value {
    match record {
        MirrorRecord::Mirror { name, mirror } => json!({ "name": name, "mirror": mirror }),
        MirrorRecord::Acl { acl, mirror } => json!({ "acl": acl.to_string(), "mirror": mirror }),
        MirrorRecord::Exclusions { mirror, exclusions } => {
            json!({ "mirror": mirror, "exclusions": exclusions })
        }
        MirrorRecord::Note { mirror, kind, subject, is_removed } => {
            json!({ "mirror": mirror, "note": format!("{kind:?}"), "subject": subject, "removed": is_removed })
        }
        MirrorRecord::Settings { id, copied } => json!({ "topicId": id.to_string(), "settings": copied }),
        MirrorRecord::Topic { id, origin: None } => json!({ "topicId": id.to_string(), "mirror": null }),
        MirrorRecord::Topic { id, origin: Some(origin) } => json!({
            "topicId": id.to_string(),
            "mirror": origin.mirror,
            "sourceTopicId": origin.source_id.to_string(),
            "stage": format!("{:?}", origin.stage),
            "caughtUpAt": origin.caught_up_at.0,
            "mayLackTombstones": origin.may_lack_tombstones,
        }),
    }
}

fn node_changes(changes: &NodeChanges) -> Value {
    let NodeChanges { departures, balance, balances, moves, drained } = changes;
    let moves = moves.iter().map(|(PartitionId { topic, index }, target)| {
json!({ "topicId": topic.to_string(), "partitionId": index, "target": target })
});
    let moves: Vec<Value> = moves.collect();
    json!({ "departures": departures, "balance": balance, "balances": balances, "moves": moves, "drained": drained })
}

fn credential_without_keys(id: &CredentialId, iterations: u32) -> Value {
    let CredentialId { user, mechanism, serial } = id;
    json!({ "name": user, "mechanism": mechanism.name(), "serial": serial, "iterations": iterations })
}

fn setting(resource: ConfigResource, name: &str, value: Option<&str>) -> Value {
    let (kind, resource) = match resource {
        ConfigResource::Topic(id) => ("topic", Some(id.to_string())),
        ConfigResource::Broker(node) => ("broker", Some(node.to_string())),
        ConfigResource::ClusterDefault => ("broker", None),
    };
    json!({ "resourceType": kind, "resourceName": resource, "name": name, "value": value })
}

fn quotas(entity: &Entity, rates: &Rates) -> Value {
    let entity = entity.parts().map(|(kind, name)| (kind.to_owned(), json!(name)));
    let rates = rates.iter().map(|(kind, rate)| (kind.key().to_owned(), json!(rate.get())));
    json!({ "entity": Value::Object(entity.collect()), "quotas": Value::Object(rates.collect()) })
}

fn registration(broker: &Broker) -> Value {
    let address = |endpoint: &Endpoint| format!("{}:{}", endpoint.host, endpoint.port);
    let listeners = broker.endpoints.iter().map(|(name, endpoint)| format!("{name}://{}", address(endpoint)));
    json!({
        "brokerId": broker.node,
        "brokerEpoch": broker.epoch,
        "incarnationId": format_uuid(broker.incarnation),
        "logDirs": ids(&broker.directories),
        "endPoints": listeners.collect::<Vec<_>>(),
        "replication": broker.replication.as_ref().map(address),
        "rpc": broker.rpc.as_ref().map(address),
        "rack": broker.rack,
        "features": broker.features,
        "logsMax": broker.logs_max,
        "minInsyncReplicas": broker.min_insync_replicas,
        "authorization": broker.authorization.as_ref().map(|registered| &registered.settings),
        "retention": broker.retention,
        "fenced": broker.fenced,
        "inControlledShutdown": broker.shutting_down,
    })
}

fn whole(partition: &Partition) -> Value {
    let Partition {
        replicas,
        directories,
        isr,
        leader,
        leader_epoch,
        partition_epoch,
        elr,
        last_unclean_epoch,
        reassignment,
    } = partition.clone();
    let mut whole =
        changed(&PartitionChange { isr, leader, leader_epoch, partition_epoch, elr, last_unclean_epoch });
    whole["replicas"] = json!(replicas);
    whole["directories"] = json!(ids(&directories));
    if let Some(moving) = reassignment {
        whole["originalReplicas"] = json!(moving.original);
        whole["targetReplicas"] = json!(moving.target);
    }
    whole
}

fn changed(change: &PartitionChange) -> Value {
    let PartitionChange { isr, leader, leader_epoch, partition_epoch, elr, last_unclean_epoch } = change;
    json!({
        "isr": isr,
        "leader": leader.unwrap_or(NodeId::NONE),
        "leaderEpoch": leader_epoch,
        "partitionEpoch": partition_epoch,
        "eligibleLeaderReplicas": elr,
        "lastUncleanEpoch": Some(last_unclean_epoch).filter(|epoch| **epoch != LeaderEpoch::NONE),
    })
}

fn ids(ids: &[Uuid]) -> Vec<String> {
    ids.iter().copied().map(format_uuid).collect()
}
