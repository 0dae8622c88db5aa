//! Checks that a client would find the cluster complete, whichever node it asks.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::messages::{MetadataRequest, MetadataResponse};

use super::settings::Addresses;
use crate::client::{ClientError, ClientSettings, Connection, Partition};

/// The first thing that is wrong, with the node that shows it.
#[derive(Debug, thiserror::Error)]
#[error("node {node} {symptom}")]
pub struct Problem {
    pub node: i32,
    symptom: Symptom,
}

#[derive(Debug, thiserror::Error)]
enum Symptom {
    #[error("does not answer: {0}")]
    Silent(Box<ClientError>),
    #[error("lists only {0} of the nodes")]
    MissingNodes(usize),
    #[error("lists {topic}-{index} without a leader, or with a replica that is not in sync")]
    Degraded { topic: String, index: i32 },
    #[error("disagrees with another node about partitions or their leaders")]
    Disagrees,
}

type Leaders = BTreeMap<Partition, i32>;

pub(super) async fn check(all: &[Addresses]) -> Result<(), Problem> {
    let mut previous: Option<Leaders> = None;
    for node in all {
        let problem = |symptom| Problem { node: node.id, symptom };
        let metadata = metadata_of(node).await.map_err(|error| problem(Symptom::Silent(Box::new(error))))?;
        let leaders = leaders_in(&metadata, all.len()).map_err(problem)?;
        if previous.is_some_and(|previous| previous != leaders) {
            return Err(problem(Symptom::Disagrees));
        }
        previous = Some(leaders);
    }
    Ok(())
}

async fn metadata_of(node: &Addresses) -> Result<MetadataResponse, ClientError> {
    let settings = Arc::new(ClientSettings::default());
    let mut connection = Connection::open(&node.direct.to_string(), &settings).await?;
    let request = MetadataRequest::default().with_topics(None).with_allow_auto_topic_creation(false);
    connection.call(&request).await
}

fn leaders_in(metadata: &MetadataResponse, nodes: usize) -> Result<Leaders, Symptom> {
    if metadata.brokers.len() < nodes {
        return Err(Symptom::MissingNodes(metadata.brokers.len()));
    }

    let mut leaders = Leaders::new();
    for topic in &metadata.topics {
        let name = topic.name.as_ref().map(|name| name.0.to_string()).unwrap_or_default();
        for partition in &topic.partitions {
            let index = partition.partition_index;
            if partition.leader_id.0 < 0 || partition.isr_nodes.len() < partition.replica_nodes.len() {
                return Err(Symptom::Degraded { topic: name, index });
            }
            leaders.insert((name.clone(), index), partition.leader_id.0);
        }
    }
    Ok(leaders)
}
