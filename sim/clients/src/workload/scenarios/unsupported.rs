//! Requests for features that are disabled or unsupported (security, quotas, other feature levels), and invalid reassignments.

use kafka_protocol::ResponseError::*;
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::*;

use super::session::{Session, Stop, ensure};
use crate::client::Access;
use crate::workload::requests;

/// Checks that no such request appears to succeed. Each must get the error that Kafka returns without the feature.
pub async fn features(session: &mut Session) -> Result<(), Stop> {
    quotas(session).await?;
    reassignments(session).await?;
    let version = "metadata.version";
    for (feature, level, upgrade_type) in [
        ("never", 0, 1),
        ("never", 1, 1),
        (version, -1, 1),
        (version, 999, 1),
        (version, 7, 0),
        (version, 7, 1),
        (version, 7, 2),
        (version, 7, 3),
    ] {
        let update = FeatureUpdateKey::default().with_feature(feature.into()).with_max_version_level(level);
        let request = UpdateFeaturesRequest::default()
            .with_feature_updates(vec![update.with_upgrade_type(upgrade_type)]);
        session.expect(Some(InvalidUpdateVersion), (1, request)).await?;
    }

    let all = ListConfigResourcesRequest::default();
    session.expect(Some(UnsupportedVersion), (1, all.clone().with_resource_types(vec![99]))).await?;
    let resources = session.expect(None, (1, all)).await?.config_resources;
    ensure(
        resources.iter().any(|one| *one.resource_name == session.name),
        "a topic is not listed as a resource",
    )?;
    match Access::of(session.address()).login {
        None => security(session).await,
        Some(_) => Ok(()),
    }
}

async fn security(session: &mut Session) -> Result<(), Stop> {
    let create = CreateAclsRequest::default().with_creations(vec![Default::default()]);
    session.expect(Some(SecurityDisabled), (2, create)).await?;
    let delete = DeleteAclsRequest::default().with_filters(vec![Default::default()]);
    session.expect(Some(SecurityDisabled), (2, delete)).await?;
    session.expect(Some(SecurityDisabled), (2, DescribeAclsRequest::default())).await?;
    let token = session.call(3, &CreateDelegationTokenRequest::default()).await?;
    ensure(token.error_code != 0, "a delegation token is issued")?;
    for (error, times) in [(ResourceNotFound, 1), (DuplicateResource, 2)] {
        let request =
            DescribeUserScramCredentialsRequest::default().with_users(Some(vec![Default::default(); times]));
        session.expect(Some(error), (0, request)).await?;
    }
    session.expect(Some(IllegalSaslState), (1, SaslHandshakeRequest::default())).await.map(drop)
}

async fn quotas(session: &mut Session) -> Result<(), Stop> {
    let component = |entity: &'static str, match_type, name: Option<&'static str>| {
        ComponentData::default()
            .with_entity_type(entity.into())
            .with_match_type(match_type)
            .with_match(name.map(Into::into))
    };
    let any = |entity| component(entity, 2, None);
    for (error, components) in [
        (None, vec![any("user"), any("client-id")]),
        (Some(UnsupportedVersion), vec![any("never")]),
        (Some(InvalidRequest), vec![any("")]),
        (Some(InvalidRequest), vec![any("user"), any("user")]),
        (Some(InvalidRequest), vec![any("user"), any("ip")]),
        (Some(InvalidRequest), vec![component("user", 0, None)]),
        (Some(InvalidRequest), vec![component("user", 1, Some("urd"))]),
        (Some(InvalidRequest), vec![component("user", 9, None)]),
    ] {
        let request = DescribeClientQuotasRequest::default().with_components(components);
        session.expect(error, (1, request)).await?;
    }
    Ok(())
}

async fn reassignments(session: &mut Session) -> Result<(), Stop> {
    let name = session.name.clone();
    let own = session.broker as i32 + 1;
    for (error, topic, index, replicas) in [
        (Some(UnknownTopicOrPartition), "never", 0, None),
        (Some(UnknownTopicOrPartition), &name, 2, None),
        (Some(NoReassignmentInProgress), &name, 0, None),
        (Some(InvalidReplicaAssignment), &name, 0, Some(vec![])),
        (Some(InvalidReplicaAssignment), &name, 0, Some(vec![99])),
        (Some(InvalidReplicaAssignment), &name, 0, Some(vec![own, own])),
    ] {
        let request = requests::reassign(topic, &[(index, replicas)]);
        session.expect(error, (0, request)).await?;
    }
    let moving = session.expect(None, (0, ListPartitionReassignmentsRequest::default())).await?;
    ensure(moving.topics.is_empty(), "a rejected reassignment is listed")
}
