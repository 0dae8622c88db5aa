//! Reads a source's topics, settings, ends and ACLs. It asks one broker at a time, so that only one response is in memory, and
//! trusts no name, index or count in a response.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::{
    messages::{
        describe_configs_request::DescribeConfigsResource,
        list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
        metadata_request::MetadataRequestTopic,
        metadata_response::MetadataResponseTopic,
        DescribeAclsRequest, DescribeConfigsRequest, ListOffsetsRequest, MetadataRequest, MetadataResponse,
        OffsetFetchRequest,
    },
    protocol::Request,
};
use norn_core::{
    acl::{Acl, Operation, PatternType, Permission, ResourceType, OPERATIONS_NOT_ASKED},
    metadata::{is_internal, ConfigMap},
    mirror::topics::{
        copied_setting, found, Listed, Listing, SourceTopic, COPIED_SETTINGS, OPTIONAL_SETTINGS,
    },
};
use norn_env::{
    clock::{self, Duration},
    task,
};
use norn_protocol::{
    client::topic_name,
    topic,
    types::{LeaderEpoch, NodeId, Offset, TopicId},
    ErrorCode,
};

use super::findings::Findings;
use crate::{
    client::{by_topic, str_bytes, until, Client, ClientError},
    mirror::source::{explain, Sources},
};

/// How long the source may take to accept a connection, or to answer.
pub(super) const SOURCE_TIMEOUT: Duration = Duration::from_secs(8);
/// Each gets a connection.
const BROKERS_MAX: usize = 1000;
/// The topics whose settings one request asks for.
const CONFIGS_AT_ONCE: usize = 500;
/// The size of all ACLs of a source, as the bound on the image counts it.
const ACL_BYTES_MAX: usize = 24 << 20;
/// The version of OffsetFetch that Kafka 2.5 has added, which waits for transactions.
const OFFSET_FETCH_MIN: i16 = 7;
// Codes of Kafka's protocol.
const TOPIC_RESOURCE: i8 = 2;
const SET_ON_TOPIC: i8 = 1;
const ANY: i8 = 1;
const LATEST: i64 = -1;

/// The source as one of its brokers sees it.
pub(super) struct View {
    pub cluster_id: String,
    pub brokers: BTreeSet<NodeId>,
    pub topics: Listing,
}

/// The connections of a supervisor or a probe. Errors are lines for the operator.
pub(super) struct Reader {
    mirror: String,
    client: Client,
    /// The brokers that have failed. They are not asked again, since the next round has a new reader.
    failed: BTreeMap<NodeId, String>,
}

impl Reader {
    pub async fn connect(
        sources: &Sources,
        mirror: &str,
        from: Option<&str>,
        cluster: Option<&str>,
    ) -> Result<Reader, String> {
        let client = answered(mirror, sources.connect(mirror, from, cluster)).await?;
        Ok(Reader { mirror: mirror.to_owned(), client, failed: BTreeMap::new() })
    }

    /// Makes this broker the one for requests to any, if it can be reached.
    pub async fn prefer(&mut self, broker: NodeId) {
        until(clock::now() + SOURCE_TIMEOUT, self.client.prefer(broker.0)).await;
    }

    /// Sends the request to this broker, or to any.
    pub async fn call<R: Request>(
        &mut self,
        broker: Option<NodeId>,
        request: &R,
    ) -> Result<R::Response, String> {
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
    pub async fn offset_fetch_version(&mut self, broker: NodeId) -> Result<i16, String> {
        let version = async { self.client.broker(broker.0).await?.version_of::<OffsetFetchRequest>() };
        match answered(&self.mirror, version).await? {
            ..OFFSET_FETCH_MIN => Err(format!("broker {broker} of the source is older than Kafka 2.5")),
            version => Ok(version),
        }
    }

    /// All topics that the mirror's user may describe.
    pub async fn view(&mut self) -> Result<View, String> {
        let request = self.metadata_request(None).await?;
        view_of(answered(&self.mirror, self.client.metadata(&request)).await?)
    }

    /// These topics, as a broker of the cluster in `view` sees them now.
    pub async fn look_up(
        &mut self,
        view: &View,
        broker: Option<NodeId>,
        names: &[String],
    ) -> Result<Listing, String> {
        let request = self.metadata_request(Some(names)).await?;
        let seen = view_of(self.call(broker, &request).await?)?;
        if seen.cluster_id == view.cluster_id && (broker.is_none() || seen.brokers.is_subset(&view.brokers)) {
            Ok(seen.topics)
        } else {
            Err("the source's brokers disagree about their cluster".to_owned())
        }
    }

    async fn metadata_request(&mut self, names: Option<&[String]>) -> Result<MetadataRequest, String> {
        let version =
            answered(&self.mirror, async { self.client.any().await?.version_of::<OffsetFetchRequest>() })
                .await?;
        if version < OFFSET_FETCH_MIN {
            return Err("the source is older than Kafka 2.5".to_owned());
        }
        let named = |name: &String| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
        Ok(MetadataRequest::default()
            .with_topics(names.map(|names| names.iter().map(named).collect()))
            .with_allow_auto_topic_creation(false)
            .with_include_topic_authorized_operations(true))
    }

    /// Fails if one of these topics is no longer that of the view. Settings and offsets are read by name, and may then be another's.
    pub async fn confirm(&mut self, view: &View, names: &[String]) -> Result<(), String> {
        let now = self.look_up(view, None, names).await?;
        let id = |listing: &Listing, name: &str| found(listing, name).map(|topic| topic.id);
        match names.iter().find(|name| id(&now, name) != id(&view.topics, name)) {
            Some(name) => Err(format!("topic {name} has just changed at the source")),
            None => Ok(()),
        }
    }

    /// The settings to copy, of those topics for which the source has answered.
    pub async fn configs(
        &mut self,
        broker: Option<NodeId>,
        names: &[String],
        findings: &mut Findings,
    ) -> Result<BTreeMap<String, ConfigMap>, String> {
        let keys: Vec<_> = COPIED_SETTINGS.into_iter().chain(OPTIONAL_SETTINGS).map(str_bytes).collect();
        let resource = DescribeConfigsResource::default()
            .with_resource_type(TOPIC_RESOURCE)
            .with_configuration_keys(Some(keys));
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
                let configs = result.into_iter().flat_map(|result| &result.configs).filter_map(|config| {
                    let value = copied_setting(
                        &config.name,
                        config.value.as_deref()?,
                        config.config_source == SET_ON_TOPIC,
                    )?;
                    Some((config.name.to_string(), value))
                });
                match configs.collect::<ConfigMap>() {
                    configs if configs.contains_key("cleanup.policy") => {
                        all.insert(name.clone(), configs);
                    }
                    _ => findings.error(Some(name), "the source does not describe its settings"),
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
                let asked =
                    ListOffsetsPartition::default().with_partition_index(index).with_timestamp(LATEST);
                led.entry(*leader)
                    .or_default()
                    .push((name.as_str(), asked.with_current_leader_epoch(epoch.0)));
            }
        }
        for (leader, asked) in led {
            let topic = |(name, asked)| ListOffsetsTopic::default().with_name(name).with_partitions(asked);
            let request = ListOffsetsRequest::default()
                .with_replica_id((-1).into())
                .with_timeout_ms(SOURCE_TIMEOUT.as_millis() as i32)
                .with_topics(by_topic(asked).into_iter().map(topic).collect());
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

    /// All ACLs or none, since a grant must not be copied without the denial that limits it.
    pub async fn acls(
        &mut self,
        broker: Option<NodeId>,
        findings: &mut Findings,
    ) -> Result<BTreeSet<Acl>, String> {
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
            return Err("the source has no authorizer, and so no ACLs: leave out --acls".to_owned());
        }
        if !findings.check(None, response.error_code, Operation::Describe, "the cluster") {
            return Err("the source does not list its ACLs".to_owned());
        }

        let mut acls = BTreeSet::new();
        let mut bytes = 0;
        for (of, acl) in response.resources.iter().flat_map(|of| of.acls.iter().map(move |acl| (of, acl))) {
            // No request here needs an unknown resource or operation.
            let Some((resource_type, operation)) =
                ResourceType::from_code(of.resource_type).zip(Operation::from_code(acl.operation))
            else {
                continue;
            };
            let known =
                PatternType::from_code(of.pattern_type).zip(Permission::from_code(acl.permission_type));
            let (pattern, permission) = known.ok_or("the source has an ACL of an unknown kind")?;
            let principal = acl.principal.to_string();
            let name = of.resource_name.to_string();
            let host = acl.host.to_string();
            let acl = Acl { principal, resource_type, pattern, name, host, operation, permission };
            acl.validate().map_err(|error| format!("the source has an ACL that is invalid here: {error}"))?;
            bytes += acl.bytes();
            if bytes > ACL_BYTES_MAX {
                return Err(format!("the source's ACLs take more than {ACL_BYTES_MAX} bytes"));
            }
            acls.insert(acl);
        }
        Ok(acls)
    }
}

async fn answered<T>(
    mirror: &str,
    call: impl std::future::Future<Output = Result<T, ClientError>>,
) -> Result<T, String> {
    let call = until(clock::now() + SOURCE_TIMEOUT, call);
    task::idle(|| format!("the source of mirror {mirror}"), call)
        .await
        .map_err(|error| explain(mirror, &error))
}

fn view_of(response: MetadataResponse) -> Result<View, String> {
    let cluster_id =
        response.cluster_id.filter(|id| !id.is_empty()).ok_or("the source names no cluster id")?;
    if !(1..=BROKERS_MAX).contains(&response.brokers.len()) {
        return Err(format!(
            "the source lists {} brokers, and a mirror needs 1 to {BROKERS_MAX}",
            response.brokers.len()
        ));
    }
    let topics = response.topics.into_iter().filter_map(|topic| {
        let name = topic.name.as_ref().filter(|name| topic::validate(name).is_ok())?.to_string();
        // Other products have further internal topics.
        (!topic.is_internal || is_internal(&name)).then(|| (name, listed(topic)))
    });
    let brokers = response.brokers.iter().map(|broker| NodeId(broker.node_id.0)).collect();
    Ok(View { cluster_id: cluster_id.to_string(), brokers, topics: topics.collect() })
}

fn listed(mut topic: MetadataResponseTopic) -> Listed {
    topic.partitions.sort_by_key(|partition| partition.partition_index);
    let is_whole = !topic.partitions.is_empty()
        && (0..).zip(&topic.partitions).all(|(index, partition)| partition.partition_index == index);
    let operations = topic.topic_authorized_operations;
    let may_read =
        matches!(operations, 0 | OPERATIONS_NOT_ASKED) || operations & (1 << Operation::Read.code()) != 0;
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
