//! The client and server sides of the mirror calls between brokers.

use std::collections::BTreeMap;

use futures::future::join_all;
use norn_core::{
    group::CopyMark,
    metadata::{Exclusions, Image, MirrorOptions},
    mirror::{definition::Selection, progress::Copied, status::Copies},
};
use norn_env::clock::{self, Duration, Instant};
use norn_node::rpc::{CallResult, Handler, MirrorCall};
use norn_protocol::types::{NodeId, Offset, PartitionId};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tonic::Status;
use uuid::Uuid;

use super::{
    Mirrors, defaults,
    error::RoundError,
    mailbox::Order,
    offsets::{self, GroupOffsets},
    probe::{self, Probed},
    shares,
};

/// How long a broker may take to answer from its memory.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
pub(super) enum Call {
    /// Sent to each broker before a mirror is created, to test its access to the source.
    Probe { name: String, options: MirrorOptions, exclusions: Exclusions },
    /// Sent to the supervisor, to get its report and optionally to request a planned promotion.
    Report {
        mirror: Uuid,
        order: Option<Order>,
        /// A random id that is the same in all duplicates of a call with an order.
        call_id: Option<u64>,
    },
    /// Sent to the leader of these partitions, to get their copy progress.
    Copied(Vec<PartitionId>),
    /// Sent to the coordinator of these groups, to store their offsets.
    Store { mark: CopyMark, is_last: bool, groups: Vec<GroupOffsets> },
    /// Sent to the coordinator of these groups, to read their offsets.
    LookUp(Vec<GroupOffsets>),
    /// Sent to the coordinator of these share groups, to create their missing partition states.
    AddShares(Vec<GroupOffsets>),
    /// Sent to the coordinator of these share groups, to find partitions that they do not list.
    UnlistedShares(Vec<GroupOffsets>),
    /// Sent to each broker, to get its default settings.
    Defaults,
}

/// The reason why a broker cannot use a source, as a message for the operator.
#[derive(Serialize, Deserialize)]
pub(super) struct ProbeFailure(pub String);

fn encoded(message: &impl Serialize) -> MirrorCall {
    MirrorCall { json: serde_json::to_vec(message).expect("a call can be serialized as JSON") }
}

impl Handler<MirrorCall> for Mirrors {
    async fn handle(&self, call: MirrorCall, deadline: Instant) -> CallResult<MirrorCall> {
        let call = serde_json::from_slice(&call.json)
            .map_err(|_| Status::invalid_argument("unknown mirror call"))?;
        Ok(match call {
            Call::Probe { name, options, exclusions } => {
                let probed = Box::pin(self.probe_here(&name, &options, &exclusions)).await;
                encoded(&probed.map_err(|error| ProbeFailure(error.to_string())))
            }
            Call::Report { mirror, order, call_id } => encoded(
                &self
                    .mailboxes
                    .ask(mirror, order, call_id)
                    .ok_or_else(|| Status::unavailable("this broker is not the mirror's supervisor"))?,
            ),
            Call::Defaults => encoded(&defaults::for_this_broker(self)),
            Call::Copied(partitions) => encoded(&self.copied_here(&partitions).await),
            Call::LookUp(groups) => {
                encoded(&offsets::look_up_here(&self.coordinators, groups, deadline).await)
            }
            Call::AddShares(groups) => encoded(&shares::add_here(&self.coordinators, groups, deadline).await),
            Call::UnlistedShares(groups) => {
                encoded(&shares::unlisted_here(&self.coordinators, groups, deadline).await)
            }
            Call::Store { mark, is_last, groups } => {
                encoded(&offsets::store_here(&self.coordinators, mark, is_last, groups, deadline).await)
            }
        })
    }
}

impl Mirrors {
    /// Sends a call to a node. Returns `None` if the node has not answered by the deadline.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        node: NodeId,
        call: Call,
        deadline: Instant,
    ) -> Option<T> {
        let response = self.controller.calls().ask(node, encoded(&call), deadline).await?;
        serde_json::from_slice(&response.json).ok()
    }

    async fn probe_here(
        &self,
        name: &str,
        options: &MirrorOptions,
        exclusions: &Exclusions,
    ) -> Result<Probed, RoundError> {
        let selection = Selection::of(name, options)?.excluding(exclusions)?;
        probe::run(self, name, options, &selection).await
    }

    async fn copied_here(&self, partitions: &[PartitionId]) -> Vec<(PartitionId, Copied)> {
        // A new leader's stale high watermark would cap the offsets of groups, so this waits briefly. After the wait, a stale
        // value is still better than no report.
        let until = clock::now() + REPORT_TIMEOUT / 4;
        for id in partitions {
            let Ok(partition) = self.partitions.table().get(*id) else { continue };
            if partition.await_high_watermark(Offset::NONE, until).await.is_err() && clock::now() >= until {
                break;
            }
        }

        let led = self.partitions.table().readable_offsets(partitions);
        let now = clock::now();
        let reports = led.into_iter().map(|(id, readable)| {
            let progress = self.copying.progress(id).unwrap_or_default();
            let copied = Copied {
                end: readable.end,
                source_end: progress.source_end,
                source_stable: progress.source_stable,
                since_fetch: progress.contact_at.map(|at| now.saturating_duration_since(at)),
                skipped: progress.skipped,
                error: progress.error.map(|error| error.to_string()),
            };
            (id, copied)
        });
        reports.collect()
    }

    /// Asks the leaders of all partitions that the mirror is copying.
    pub(super) async fn copies(&self, image: &Image, mirror: &str) -> Copies {
        let mut copies = Copies::new();
        let mut led = BTreeMap::<NodeId, Vec<PartitionId>>::new();
        for (topic, _) in image.topics_of_mirror(mirror).into_iter().filter(|(_, origin)| origin.is_copying())
        {
            copies.insert(topic.id, vec![None; topic.partitions().len()]);
            for (index, leader) in
                topic.partitions().filter_map(|(index, partition)| Some((index, partition.leader?)))
            {
                led.entry(leader).or_default().push(PartitionId::new(topic.id, index));
            }
        }

        let deadline = clock::now() + REPORT_TIMEOUT;
        let ask = |(leader, led)| self.ask::<Vec<(PartitionId, Copied)>>(leader, Call::Copied(led), deadline);
        for (id, copied) in join_all(led.into_iter().map(ask)).await.into_iter().flatten().flatten() {
            if let Some(entry) = copies.get_mut(&id.topic).and_then(|all| all.get_mut(id.index.0 as usize)) {
                *entry = Some(copied);
            }
        }
        copies
    }
}
