//! Creates topics for CreateTopics, Metadata and FindCoordinator, and waits until their partitions are open.

use std::sync::Arc;

use norn_config::{Config, InternalReplicas, InternalTopics, Offsets, ShareStateTopic, Transactions};
use norn_coordinators::groups::OFFSETS_TOPIC;
use norn_core::{
    controller::{
        ConfigEdit, ConfigOp, ConfigTarget, CreatableTopic, CreatedTopic, Failure, Request, ResourceEdits,
        Response, Wanted,
    },
    metadata::{Image, Topic},
    share_state::{SHARE_STATE_SETTINGS, SHARE_STATE_TOPIC},
    txn::{TRANSACTION_STATE_SETTINGS, TRANSACTION_STATE_TOPIC},
};
use norn_env::{
    clock::{self, Duration, Instant},
    rand, select, task,
};
use norn_node::{
    controller::{Controller, RequestError},
    security::quotas::{Account, mutate},
    status::{Rejected, SharedStatus},
};
use norn_partition::partition::PartitionTable;
use norn_protocol::{ErrorCode, types::TopicId};
use tokio::sync::watch;
use tracing::{info, warn};
use uuid::Uuid;

use super::change::word;
use crate::api::{Change, Client};

/// The name of this module's logger, which operators' filters may contain.
const LOG_TARGET: &str = "norn_broker::api::topics";

/// The minimum of `segment.bytes`. Smaller segments need `internal.segment.bytes`, which has a minimum of its own. As in
/// Kafka, `offsets.topic.segment.bytes` may be smaller than both.
const SEGMENT_BYTES_MIN: i32 = 1 << 20;
const INTERNAL_SEGMENT_BYTES_MIN: i32 = 256;

/// The batch size limit for the share state topic. It fits the largest share-partition snapshot, even if `message.max.bytes` is
/// lower.
const SHARE_STATE_BYTES_MAX: i32 = 1 << 20;

/// How long after this broker's startup the first topics of a cluster wait for other brokers that are still fenced. Nodes that
/// start together are unfenced one by one. Without the wait, the first node would become the preferred leader of all partitions.
const STARTED_TOGETHER_WITHIN: Duration = Duration::from_secs(2);

/// Sends topic creation requests to the controller, and waits for the new partitions to open on this broker.
pub(crate) struct TopicCreator {
    controller: Controller,
    tables: watch::Receiver<Arc<PartitionTable>>,
    /// The settings of the offsets topic.
    offsets: Offsets,
    transactions: Transactions,
    share_state: ShareStateTopic,
    internal: InternalTopics,
    /// The partition count and replication factor of auto-created topics.
    auto_created: (i32, i16),
    shared_status: Arc<SharedStatus>,
    started: Instant,
}

impl TopicCreator {
    pub fn new(
        controller: Controller,
        tables: watch::Receiver<Arc<PartitionTable>>,
        config: &Config,
        shared_status: Arc<SharedStatus>,
    ) -> Self {
        TopicCreator {
            controller,
            tables,
            offsets: config.offsets.clone(),
            transactions: config.transactions.clone(),
            share_state: config.group_protocols.share_state.clone(),
            internal: config.internal_topics(),
            auto_created: config.auto_created(),
            shared_status,
            started: clock::now(),
        }
    }

    /// Creates topics with the cluster's defaults. Returns those that could not be created. A topic that another client has
    /// created in the meantime counts as created.
    pub(in crate::api) async fn auto_create(
        &self,
        client: &Arc<Client>,
        names: Vec<String>,
        quota: Option<&Account>,
        deadline: Instant,
    ) -> Vec<(String, ErrorCode)> {
        let is_internal = |name: &String| {
            [OFFSETS_TOPIC, TRANSACTION_STATE_TOPIC, SHARE_STATE_TOPIC].contains(&name.as_str())
        };
        let change =
            |name: &String| Change::new(client, format_args!("create topic {} on demand", word(name)));
        let changes: Vec<_> = names.iter().filter(|name| !is_internal(name)).map(change).collect();
        let (internal, names): (Vec<_>, Vec<_>) = names.into_iter().partition(is_internal);
        let (partitions, factor) = self.auto_created;
        let topics =
            names.iter().map(|name| automatically_placed(name, partitions, factor, vec![])).collect();
        let mut results: Vec<(String, Result<(), ErrorCode>)> =
            match self.create_topics(topics, quota, CreateOptions::for_broker(deadline)).await {
                Ok(created) => names
                    .into_iter()
                    .zip(created)
                    .map(|(name, created)| (name, created.map(drop).map_err(|failure| failure.code)))
                    .collect(),
                Err(error) => names.into_iter().map(|name| (name, Err(error.code()))).collect(),
            };
        for (change, (_, created)) in changes.into_iter().zip(&results) {
            change.end(created.err());
        }
        for name in internal {
            let created = match name.as_str() {
                OFFSETS_TOPIC => self.create_offsets_topic(deadline).await,
                SHARE_STATE_TOPIC => self.prepare_share_topic(deadline).await,
                _ => self.prepare_transaction_topic(deadline).await,
            };
            results.push((name, created));
        }

        let mut failed = vec![];
        for (name, created) in results {
            match created {
                Ok(()) | Err(ErrorCode::TopicAlreadyExists) => self.wait_until_created(&name, deadline).await,
                // Clients retry after this error.
                Err(
                    ErrorCode::RequestTimedOut
                    | ErrorCode::NotController
                    | ErrorCode::ThrottlingQuotaExceeded,
                ) => {
                    failed.push((name, ErrorCode::LeaderNotAvailable));
                }
                Err(error) => failed.push((name, error)),
            }
        }
        failed
    }

    /// Creates the topic for committed offsets and group metadata, unless it exists.
    pub(crate) async fn create_offsets_topic(&self, deadline: Instant) -> Result<(), ErrorCode> {
        let offsets = &self.offsets;
        let configs = internal_configs(offsets.topic_segment_bytes, &[("cleanup.policy", "compact")]);
        let partitions = offsets.topic_num_partitions;
        self.create_internal(self.internal.offsets, partitions, configs, "consumer groups", deadline).await
    }

    /// Creates the topic for the state of transactions, unless it exists. If a client has created the topic, adds the missing settings.
    pub(in crate::api) async fn prepare_transaction_topic(&self, deadline: Instant) -> Result<(), ErrorCode> {
        let image = self.controller.image();
        let Some(topic) = image.topic_by_name(TRANSACTION_STATE_TOPIC) else {
            let configs =
                internal_configs(self.transactions.topic_segment_bytes, &TRANSACTION_STATE_SETTINGS);
            let partitions = self.transactions.topic_num_partitions;
            let replicas = self.internal.transactions;
            return self.create_internal(replicas, partitions, configs, "transactions", deadline).await;
        };
        self.add_settings(topic, &TRANSACTION_STATE_SETTINGS, deadline).await
    }

    /// Prepares the internal topic for the state of share groups.
    pub(crate) async fn prepare_share_topic(&self, deadline: Instant) -> Result<(), ErrorCode> {
        let image = self.controller.image();
        if let Some(topic) = image.topic_by_name(SHARE_STATE_TOPIC) {
            return self.add_settings(topic, &SHARE_STATE_SETTINGS, deadline).await;
        }
        let ShareStateTopic { num_partitions, segment_bytes, .. } = self.share_state;
        let mut configs = internal_configs(segment_bytes, &SHARE_STATE_SETTINGS);
        configs.push(("max.message.bytes".to_owned(), Some(SHARE_STATE_BYTES_MAX.to_string())));
        self.create_internal(self.internal.share_state, num_partitions, configs, "share groups", deadline)
            .await
    }

    /// Adds each of the settings that the topic does not have yet.
    async fn add_settings(
        &self,
        topic: &Topic,
        settings: &[(&str, &str)],
        deadline: Instant,
    ) -> Result<(), ErrorCode> {
        let mut edits = vec![];
        for &(name, value) in settings {
            if !topic.configs.contains_key(name) {
                edits.push(ConfigEdit {
                    name: name.to_owned(),
                    op: ConfigOp::Set,
                    value: Some(value.to_owned()),
                });
            }
        }
        if !edits.is_empty() {
            let target = ConfigTarget::Topic(topic.name.to_string());
            let resources = vec![ResourceEdits { target, wanted: Wanted::Edited(edits) }];
            let altered = self
                .controller
                .request(Request::AlterConfigs { resources, validate_only: false }, deadline)
                .await;
            altered.map_err(|_| ErrorCode::CoordinatorNotAvailable)?;
        }
        Ok(())
    }

    /// Creates an internal topic. `users` says for the log who needs the topic, such as "share groups".
    async fn create_internal(
        &self,
        replicas: InternalReplicas,
        partitions: i32,
        mut configs: Vec<(String, Option<String>)>,
        users: &str,
        deadline: Instant,
    ) -> Result<(), ErrorCode> {
        self.wait_for_starting_brokers(deadline).await;
        let factor = replicas.factor(&self.controller.image());
        if let Some(min_isr) = replicas.min_isr(factor) {
            configs.push(("min.insync.replicas".to_owned(), Some(min_isr.to_string())));
        }

        let name = replicas.topic;
        let topic =
            automatically_placed(name, partitions, i16::try_from(factor).unwrap_or(i16::MAX), configs);
        let created = self.create_topics(vec![topic], None, CreateOptions::for_broker(deadline)).await;
        let failure = match created.map(|mut created| created.pop()) {
            Ok(None | Some(Ok(_))) => {
                self.wait_until_created(name, deadline).await;
                return Ok(());
            }
            Ok(Some(Err(failure))) if failure.code == ErrorCode::TopicAlreadyExists => return Ok(()),
            Ok(Some(Err(failure))) => failure,
            Err(error) => error.into(),
        };
        info!(target: LOG_TARGET, "could not create the topic {name}, so {users} have no coordinator yet: {failure}");
        Err(ErrorCode::CoordinatorNotAvailable)
    }

    /// Creates topics, and returns one result for each, in their order. Does not wait until their partitions are open.
    pub(in crate::api) async fn create_topics(
        &self,
        topics: Vec<CreatableTopic>,
        quota: Option<&Account>,
        options: CreateOptions,
    ) -> Result<Vec<Result<CreatedTopic, Failure>>, RequestError> {
        if topics.is_empty() {
            return Ok(vec![]);
        }

        let CreateOptions { validate_only, is_on_demand, deadline } = options;
        self.wait_for_starting_brokers(deadline).await;
        let request = Request::CreateTopics { topics, validate_only, protect_internal: !is_on_demand };
        let kind = Rejected::topic(&self.controller.image());
        match mutate(quota, &self.controller, request, deadline).await? {
            Response::Topics(created) => {
                warn_if_limited(&created);
                if is_on_demand {
                    self.note_rejection(kind, &created);
                }
                Ok(created)
            }
            other => Err(RequestError::unexpected(&other)),
        }
    }

    /// Reports a health problem if the cluster cannot create a topic that a client waits for. The client only sees that it has to retry.
    fn note_rejection(&self, kind: Rejected, created: &[Result<CreatedTopic, Failure>]) {
        let mut failures = created.iter().filter_map(|result| result.as_ref().err());
        let of_cluster = [ErrorCode::InvalidReplicationFactor, ErrorCode::PolicyViolation];
        if let Some(Failure { message, .. }) = failures.find(|failure| of_cluster.contains(&failure.code)) {
            let text =
                format!("clients wait for an internal or automatic topic that cannot be created: {message}");
            self.shared_status.rejections.note(kind, text);
        }
    }

    /// In a new cluster, waits for other brokers that may be about to be unfenced, for at most half of the time until the deadline.
    async fn wait_for_starting_brokers(&self, deadline: Instant) {
        let now = clock::now();
        let until =
            (self.started + STARTED_TOGETHER_WITHIN).min(now + deadline.saturating_duration_since(now) / 2);
        if until <= now {
            return;
        }

        let has_no_fenced =
            |image: &Arc<Image>| image.brokers().all(|broker| !broker.fenced || broker.shutting_down);
        let image = self.controller.image();
        // In a cluster that has been serving, a fenced broker is more likely down than starting.
        if !has_no_fenced(&image) && image.topics().next().is_some() {
            norn_env::sometimes!("rare: topic creation after a startup does not wait for a fenced broker");
            return;
        }

        let mut images = self.controller.images();
        let serving = images.wait_for(has_no_fenced);
        let _ = task::wait(|| "other brokers to start".into(), clock::wait_until(until, serving)).await;
    }

    /// Waits until this broker's replicas of a new topic are open, also its followers, and then until other brokers lead their partitions.
    /// Returns at the deadline at the latest.
    pub(in crate::api) async fn wait_until_created(&self, name: &str, deadline: Instant) {
        self.wait_until_topic_open(name, deadline).await;
        let id = self.controller.image().topic_by_name(name).map(|topic| topic.id);
        self.controller.await_leaders(id.as_slice(), deadline).await;
    }

    /// Waits until all partitions of the topic on this broker are open, until it is deleted, or until the deadline.
    pub(in crate::api) async fn wait_until_topic_open(&self, name: &str, deadline: Instant) {
        let mut tables = self.tables.clone();
        let opened = tables.wait_for(|table| {
            let image = self.controller.image();
            let node = self.controller.node();
            image.topic_by_name(name).is_none_or(|topic| {
                let mut here = topic.partitions().filter(|(_, p)| p.replicas.contains(&node));
                here.all(|(index, _)| table.is_open_or_offline(topic.id, index.0))
            })
        });

        // Also watch the image, because a topic that is deleted quickly never appears in the partition table.
        let mut images = self.controller.images();
        let deleted = images.wait_for(|image| image.topic_by_name(name).is_none());
        let opened = async {
            select! {
                _ = opened => {}
                _ = deleted => {}
            }
        };
        // After the deadline, clients retry until the partitions are open.
        let what = || format!("the partitions of {name} to open");
        let _ = task::wait(what, clock::timeout_at(deadline, opened)).await;
    }
}

/// Returns the settings of an internal topic: the topic-specific ones in `own`, plus those common to all internal topics.
fn internal_configs(segment_bytes: i32, own: &[(&str, &str)]) -> Vec<(String, Option<String>)> {
    let segment_setting = match segment_bytes {
        ..SEGMENT_BYTES_MIN => "internal.segment.bytes",
        _ => "segment.bytes",
    };
    let segment_bytes = segment_bytes.max(INTERNAL_SEGMENT_BYTES_MIN).to_string();
    let common = [("compression.type", "producer"), (segment_setting, segment_bytes.as_str())];
    own.iter().copied().chain(common).map(|(name, value)| (name.to_owned(), Some(value.to_owned()))).collect()
}

/// A topic whose replicas the controller places. -1 stands for the cluster's default.
fn automatically_placed(
    name: &str,
    partitions: i32,
    replication_factor: i16,
    configs: Vec<(String, Option<String>)>,
) -> CreatableTopic {
    let name = name.to_owned();
    let assignments = vec![];
    CreatableTopic { name, id: new_topic_id(), partitions, replication_factor, assignments, configs }
}

pub(in crate::api) fn new_topic_id() -> TopicId {
    TopicId(Uuid::from_bytes(rand::uuid_bytes()))
}

#[derive(Clone, Copy)]
pub(in crate::api) struct CreateOptions {
    pub validate_only: bool,
    /// Whether the broker itself creates the topic. False for CreateTopics, which may not give internal topics settings that
    /// would lose records.
    pub is_on_demand: bool,
    pub deadline: Instant,
}

impl CreateOptions {
    /// The options for topics that the broker creates without a CreateTopics request.
    fn for_broker(deadline: Instant) -> CreateOptions {
        CreateOptions { validate_only: false, is_on_demand: true, deadline }
    }
}

/// Logs a warning if a limit of this broker has prevented new partitions, since only its operator can raise that limit.
pub(in crate::api) fn warn_if_limited<T>(results: &[Result<T, Failure>]) {
    let failures = results.iter().filter_map(|result| result.as_ref().err());
    if let Some(failure) = failures.into_iter().find(|failure| failure.code == ErrorCode::PolicyViolation) {
        warn!(target: LOG_TARGET, "rejected a request for new partitions: {}", failure.message);
    }
}

/// Up to this many new partitions, the response to a creation waits until they are open, which saves clients a retry.
const AWAITED_PARTITIONS_MAX: i32 = 100;

/// How long a response waits for new partitions to open. A client without a timely response would try to create the topic again.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// The deadline for new `partitions` to open. The response is sent then, even if some are not open yet. Kafka does not wait for
/// them at all.
pub(in crate::api) fn open_deadline(deadline: Instant, partitions: i32) -> Instant {
    match partitions {
        ..=AWAITED_PARTITIONS_MAX => deadline.min(clock::now() + OPEN_TIMEOUT),
        _ => deadline.min(clock::now() + Duration::from_millis(100)),
    }
}
