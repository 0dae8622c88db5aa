//! Reads a source's topics, settings, end offsets and ACLs. It asks one broker at a time, so that only one response is in
//! memory, and trusts no name, index or count in a response.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::{
    messages::{
        DescribeAclsRequest, DescribeConfigsRequest, ListOffsetsRequest, MetadataRequest, MetadataResponse,
        OffsetFetchRequest,
        describe_configs_request::DescribeConfigsResource,
        list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
        metadata_request::MetadataRequestTopic,
        metadata_response::MetadataResponseTopic,
    },
    protocol::Request,
};
use norn_client::{Client, ClientError, by_topic, str_bytes, until};
use norn_core::{
    acl::{Acl, OPERATIONS_NOT_REQUESTED, Operation, PatternType, Permission, ResourceType},
    metadata::is_internal,
    mirror::{
        definition::Selection,
        topics::{Listed, Listing, SourceTopic, found},
        translation::SourceSettings,
    },
};
use norn_env::{
    clock::{self, Duration},
    task,
};
use norn_protocol::{
    ErrorCode,
    client::topic_name,
    topic,
    types::{LeaderEpoch, NodeId, Offset, TopicId},
};

use super::{error::RoundError, findings::Findings};
use crate::source::{Sources, explain};

/// How long the source may take to accept a connection, or to answer.
pub(super) const SOURCE_TIMEOUT: Duration = Duration::from_secs(8);
/// The maximum number of brokers of a source. Each needs a connection.
const BROKERS_MAX: usize = 1000;
/// The maximum number of topics per request for settings.
const CONFIGS_AT_ONCE: usize = 250;
/// The maximum number of topics per request for authorized operations.
const GRANTS_AT_ONCE: usize = 2000;
/// The maximum total size of a source's ACLs, measured in the same way as for the size limit of the metadata image.
const ACL_BYTES_MAX: usize = 24 << 20;
/// The version of OffsetFetch that Kafka 2.5 added, which can wait for pending transactional offsets.
const OFFSET_FETCH_MIN: i16 = 7;
/// The first version of Metadata that returns authorized operations. Event Hubs supports only earlier versions.
const METADATA_WITH_GRANTS: i16 = 8;
// Codes of Kafka's protocol.
const TOPIC_RESOURCE: i8 = 2;
const SET_ON_TOPIC: i8 = 1;
const ANY: i8 = 1;
const LATEST: i64 = -1;

/// The source as one of its brokers sees it.
#[derive(Clone)]
pub(super) struct View {
    pub cluster_id: String,
    pub brokers: BTreeSet<NodeId>,
    pub topics: Listing,
    /// The replication factor of each topic.
    replicas: BTreeMap<String, usize>,
}

/// The ACLs of a source.
pub(super) struct SourceAcls {
    pub known: BTreeSet<Acl>,
    /// The number of ACLs with a resource type or an operation that Norn does not support.
    pub unknown: usize,
}

/// The connections of a supervisor or a probe.
pub(super) struct Reader {
    mirror: String,
    from: Option<String>,
    /// The id of the source, if that is known.
    cluster: Option<String>,
    client: Client,
    /// The brokers that have failed. They are not asked again in this round.
    failed: BTreeMap<NodeId, RoundError>,
}

impl Reader {
    pub async fn connect(
        sources: &Sources,
        mirror: &str,
        from: Option<&str>,
        cluster: Option<&str>,
    ) -> Result<Reader, RoundError> {
        let client = answered(mirror, sources.connect(mirror, from, cluster)).await?;
        Ok(Reader {
            mirror: mirror.to_owned(),
            from: from.map(str::to_owned),
            cluster: cluster.map(str::to_owned),
            client,
            failed: BTreeMap::new(),
        })
    }

    /// Forgets the failures of the last round, and connects again if the credentials have changed. The client itself replaces broken
    /// connections.
    pub async fn begin_round(&mut self, sources: &Sources) -> Result<(), RoundError> {
        self.failed.clear();
        if !sources.is_current(&self.mirror, &self.client).await {
            *self =
                Reader::connect(sources, &self.mirror, self.from.as_deref(), self.cluster.as_deref()).await?;
        }
        Ok(())
    }

    /// Uses this broker, if it is reachable, for the requests that may go to any broker.
    pub async fn prefer(&mut self, broker: NodeId) {
        until(clock::now() + SOURCE_TIMEOUT, self.client.prefer(broker.0)).await;
    }

    /// Sends the request to this broker, or to any.
    pub async fn call<R: Request>(
        &mut self,
        broker: Option<NodeId>,
        request: &R,
    ) -> Result<R::Response, RoundError> {
        let Some(broker) = broker else { return answered(&self.mirror, self.client.call(request)).await };
        if let Some(error) = self.failed.get(&broker) {
            return Err(error.clone());
        }
        let call = async { self.client.broker(broker.0).await?.call(request).await };
        answered(&self.mirror, call).await.inspect_err(|error| {
            self.failed.insert(broker, error.clone());
        })
    }

    /// Connects to the broker, and returns its version of OffsetFetch.
    pub async fn offset_fetch_version(&mut self, broker: NodeId) -> Result<i16, RoundError> {
        let version = async { self.client.broker(broker.0).await?.version_of::<OffsetFetchRequest>() };
        match answered(&self.mirror, version).await? {
            ..OFFSET_FETCH_MIN => Err(RoundError::OldBroker { broker }),
            version => Ok(version),
        }
    }

    /// Connects to the broker, and returns whether it serves this request.
    pub async fn supports<R: Request>(&mut self, broker: NodeId) -> Result<bool, RoundError> {
        let connection = answered(&self.mirror, self.client.broker(broker.0)).await?;
        Ok(connection.version_of::<R>().is_ok())
    }

    /// Returns all topics that the mirror's user may describe. The source checks read permission only for the selected ones.
    pub async fn view(&mut self, selection: &Selection) -> Result<View, RoundError> {
        let request = self.metadata_request(None).await?;
        let mut view = view_of(answered(&self.mirror, self.client.metadata(&request)).await?)?;
        let selected: Vec<_> = view.topics.keys().filter(|name| selection.has_topic(name)).cloned().collect();
        for names in selected.chunks(GRANTS_AT_ONCE) {
            let checked = self.look_up(&view, None, names).await?;
            for name in names {
                if checked.get(name) == Some(&Listed::Denied) {
                    view.topics.insert(name.clone(), Listed::Denied);
                }
            }
        }
        Ok(view)
    }

    /// Returns the view with the current brokers and the current state of these topics. No permissions are checked.
    pub async fn refreshed(&mut self, view: &View, names: &[String]) -> Result<View, RoundError> {
        // A request for a topic that the user may not describe would be logged as a denial.
        let names: Vec<_> = names.iter().filter(|name| view.topics.contains_key(*name)).cloned().collect();
        let request =
            self.metadata_request(Some(&names)).await?.with_include_topic_authorized_operations(false);
        let mut seen = view_of(answered(&self.mirror, self.client.metadata(&request)).await?)?;
        if seen.cluster_id != view.cluster_id {
            return Err(RoundError::ClusterDisputed);
        }

        let mut later = View { brokers: seen.brokers, ..view.clone() };
        for name in names {
            let listed = seen.topics.remove(&name).unwrap_or(Listed::Missing);
            later.topics.insert(name, listed);
        }
        Ok(later)
    }

    /// All topics, as this broker of the cluster in `view` sees them now. No grants are checked.
    pub async fn list(&mut self, view: &View, broker: NodeId) -> Result<Listing, RoundError> {
        let request = self.metadata_request(None).await?;
        let seen = view_of(self.call(Some(broker), &request).await?)?;
        if seen.cluster_id != view.cluster_id {
            return Err(RoundError::ClusterDisputed);
        }
        Ok(seen.topics)
    }

    /// These topics, as a broker of the cluster in `view` sees them now.
    pub async fn look_up(
        &mut self,
        view: &View,
        broker: Option<NodeId>,
        names: &[String],
    ) -> Result<Listing, RoundError> {
        let request = self.metadata_request(Some(names)).await?;
        let seen = view_of(self.call(broker, &request).await?)?;
        if seen.cluster_id == view.cluster_id && (broker.is_none() || seen.brokers.is_subset(&view.brokers)) {
            Ok(seen.topics)
        } else {
            Err(RoundError::ClusterDisputed)
        }
    }

    /// These topics, as any broker sees them now.
    pub async fn find(&mut self, names: &[String]) -> Result<Listing, RoundError> {
        let request = self.metadata_request(Some(names)).await?;
        Ok(view_of(self.call(None, &request).await?)?.topics)
    }

    async fn metadata_request(&mut self, names: Option<&[String]>) -> Result<MetadataRequest, RoundError> {
        let version =
            answered(&self.mirror, async { self.client.any().await?.version_of::<OffsetFetchRequest>() })
                .await?;
        if version < OFFSET_FETCH_MIN {
            return Err(RoundError::OldSource);
        }
        let version = async { self.client.any().await?.version_of::<MetadataRequest>() };
        let has_grants = answered(&self.mirror, version).await? >= METADATA_WITH_GRANTS;
        let named = |name: &String| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
        Ok(MetadataRequest::default()
            .with_topics(names.map(|names| names.iter().map(named).collect()))
            .with_allow_auto_topic_creation(false)
            .with_include_topic_authorized_operations(has_grants && names.is_some()))
    }

    /// Fails if one of these topics has been replaced since the view was read. Settings and offsets are read by name, so they
    /// could then belong to another topic.
    pub async fn confirm(&mut self, view: &View, names: &[String]) -> Result<(), RoundError> {
        let now = self.look_up(view, None, names).await?;
        let id = |listing: &Listing, name: &str| found(listing, name).map(|topic| topic.id);
        match names.iter().find(|name| id(&now, name) != id(&view.topics, name)) {
            Some(name) => Err(RoundError::TopicChanged { topic: name.clone() }),
            None => Ok(()),
        }
    }

    /// Returns the settings of the topics for which the source answered. All settings are requested, so that none is omitted
    /// unnoticed.
    pub async fn configs(
        &mut self,
        view: &View,
        broker: Option<NodeId>,
        names: &[String],
        findings: &mut Findings,
    ) -> Result<BTreeMap<String, SourceSettings>, RoundError> {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(TOPIC_RESOURCE)
            .with_configuration_keys(None);
        let mut all = BTreeMap::new();
        for names in names.chunks(CONFIGS_AT_ONCE) {
            let resources =
                names.iter().map(|name| resource.clone().with_resource_name(str_bytes(name))).collect();
            let response =
                self.call(broker, &DescribeConfigsRequest::default().with_resources(resources)).await?;
            let results: BTreeMap<_, _> =
                response.results.iter().map(|result| (result.resource_name.as_str(), result)).collect();
            for name in names {
                let result = results.get(name.as_str()).filter(|result| {
                    findings.check(
                        Some(name),
                        result.error_code,
                        Operation::DescribeConfigs,
                        &format!("topic {name}"),
                    )
                });
                let entries = result.into_iter().flat_map(|result| &result.configs).filter_map(|config| {
                    Some((
                        config.name.as_str(),
                        config.value.as_deref()?,
                        config.config_source == SET_ON_TOPIC,
                    ))
                });
                match SourceSettings::translate(view.replicas.get(name).copied().unwrap_or(1), entries) {
                    Some(settings) => {
                        all.insert(name.clone(), settings);
                    }
                    None => findings.error(Some(name), "the source did not return the topic's settings"),
                }
            }
        }
        Ok(all)
    }

    /// The high watermarks of those of the topics that the view has.
    pub async fn ends(
        &mut self,
        view: &View,
        names: &[String],
        findings: &mut Findings,
    ) -> BTreeMap<String, Vec<Option<Offset>>> {
        let mut ends = BTreeMap::new();
        let mut led = BTreeMap::<NodeId, Vec<_>>::new();
        for (name, topic) in names.iter().filter_map(|name| Some((name, found(&view.topics, name)?))) {
            ends.insert(name.clone(), vec![None; topic.leaders.len()]);
            for (index, (leader, epoch)) in
                (0..).zip(&topic.leaders).filter(|(_, (leader, _))| view.brokers.contains(leader))
            {
                let requested =
                    ListOffsetsPartition::default().with_partition_index(index).with_timestamp(LATEST);
                led.entry(*leader)
                    .or_default()
                    .push((name.as_str(), requested.with_current_leader_epoch(epoch.0)));
            }
        }
        for (leader, requested) in led {
            let topic =
                |(name, requested)| ListOffsetsTopic::default().with_name(name).with_partitions(requested);
            let request = ListOffsetsRequest::default()
                .with_replica_id((-1).into())
                .with_timeout_ms(SOURCE_TIMEOUT.as_millis() as i32)
                .with_topics(by_topic(requested).into_iter().map(topic).collect());
            let response =
                self.call(Some(leader), &request).await.inspect_err(|error| findings.error(None, error));
            for topic in response.unwrap_or_default().topics {
                let Some(ends) = ends.get_mut(topic.name.as_str()) else { continue };
                for partition in topic
                    .partitions
                    .iter()
                    .filter(|partition| partition.error_code == 0 && partition.offset >= 0)
                {
                    if let Some(end) = ends.get_mut(partition.partition_index as usize) {
                        *end = Some(Offset(partition.offset));
                    }
                }
            }
        }
        ends
    }

    /// Reads all ACLs or none, because an allow rule must not be copied without the deny rule that limits it.
    pub async fn acls(
        &mut self,
        broker: Option<NodeId>,
        findings: &mut Findings,
    ) -> Result<SourceAcls, RoundError> {
        let request = DescribeAclsRequest::default()
            .with_resource_type_filter(ANY)
            .with_resource_name_filter(None)
            .with_pattern_type_filter(ANY)
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(ANY)
            .with_permission_type(ANY);
        let response = self.call(broker, &request).await?;
        if response.error_code == ErrorCode::SecurityDisabled.code() {
            return Err(RoundError::NoAuthorizer);
        }
        if !findings.check(None, response.error_code, Operation::Describe, "the cluster") {
            return Err(RoundError::AclsUnlisted);
        }

        let mut acls = BTreeSet::new();
        let mut unknown = 0;
        let mut bytes = 0;
        for (of, acl) in response.resources.iter().flat_map(|of| of.acls.iter().map(move |acl| (of, acl))) {
            // No request in this cluster needs permission for an unknown resource type or operation.
            let Some((resource_type, operation)) =
                ResourceType::from_code(of.resource_type).zip(Operation::from_code(acl.operation))
            else {
                unknown += 1;
                continue;
            };
            let known =
                PatternType::from_code(of.pattern_type).zip(Permission::from_code(acl.permission_type));
            let (pattern, permission) = known.ok_or(RoundError::UnknownAcl)?;
            let principal = acl.principal.to_string();
            let name = of.resource_name.to_string();
            let host = acl.host.to_string();
            let acl = Acl { principal, resource_type, pattern, name, host, operation, permission };
            acl.validate().map_err(RoundError::InvalidAcl)?;
            bytes += acl.bytes();
            if bytes > ACL_BYTES_MAX {
                return Err(RoundError::AclsTooLarge { max: ACL_BYTES_MAX });
            }
            acls.insert(acl);
        }
        Ok(SourceAcls { known: acls, unknown })
    }
}

async fn answered<T>(
    mirror: &str,
    call: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, RoundError> {
    let call = until(clock::now() + SOURCE_TIMEOUT, call);
    task::idle(|| format!("the source of mirror {mirror}"), call)
        .await
        .map_err(|error| RoundError::Source { explanation: explain(mirror, &error) })
}

fn view_of(response: MetadataResponse) -> Result<View, RoundError> {
    let cluster_id = response.cluster_id.filter(|id| !id.is_empty()).ok_or(RoundError::NoClusterId)?;
    let count = response.brokers.len();
    if !(1..=BROKERS_MAX).contains(&count) {
        return Err(RoundError::BrokerCount { count, max: BROKERS_MAX });
    }

    let mut topics = Listing::new();
    let mut replicas = BTreeMap::new();
    for topic in response.topics {
        let Some(name) = topic.name.as_ref().filter(|name| topic::validate(name).is_ok()) else { continue };
        let name = name.to_string();
        // Other products have further internal topics.
        if !topic.is_internal || is_internal(&name) {
            replicas.insert(name.clone(), replication_factor(&topic));
            topics.insert(name, listed(topic));
        }
    }
    let brokers = response.brokers.iter().map(|broker| NodeId(broker.node_id.0)).collect();
    Ok(View { cluster_id: cluster_id.to_string(), brokers, topics, replicas })
}

/// Returns a topic's replication factor. A partition that is being reassigned lists both its old and its new replicas. Replicas
/// beyond the number that the other partitions have therefore count only if they are in sync.
fn replication_factor(topic: &MetadataResponseTopic) -> usize {
    let fewest = topic.partitions.iter().map(|partition| partition.replica_nodes.len()).min();
    let most_in_sync = topic.partitions.iter().map(|partition| partition.isr_nodes.len()).max();
    fewest.max(most_in_sync).unwrap_or(1)
}

fn listed(mut topic: MetadataResponseTopic) -> Listed {
    topic.partitions.sort_by_key(|partition| partition.partition_index);
    let is_whole = !topic.partitions.is_empty()
        && (0..).zip(&topic.partitions).all(|(index, partition)| partition.partition_index == index);
    let operations = topic.topic_authorized_operations;
    let may_read =
        matches!(operations, 0 | OPERATIONS_NOT_REQUESTED) || operations & (1 << Operation::Read.code()) != 0;
    match ErrorCode::try_from_code(topic.error_code) {
        Some(ErrorCode::UnknownTopicOrPartition) => Listed::Missing,
        Some(ErrorCode::TopicAuthorizationFailed) => Listed::Denied,
        None if !may_read && !topic.is_internal => Listed::Denied,
        None if is_whole => {
            let leaders = topic
                .partitions
                .iter()
                .map(|partition| (NodeId(partition.leader_id.0), LeaderEpoch(partition.leader_epoch)));
            Listed::Found(SourceTopic { id: TopicId(topic.topic_id), leaders: leaders.collect() })
        }
        _ => Listed::Unavailable,
    }
}
