//! The requests that change an ACL, a user, a quota or the authorizer's mode.

use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::*;
use norn_env::crypto::Hash;

use super::realm::{Realm, THROTTLED_USER};
use crate::check::{AccessEvent, Acl, Event, Quota, Rule};
use crate::client::sasl::{ITERATIONS, Mechanism};
use crate::client::{ANY_VERSION, Cluster, Connection};
use crate::workload::errors::{RESOURCE_NOT_FOUND, passes};
use crate::workload::requests::{self, BROKER};

/// Kafka's codes for pattern types (literal, prefixed) and for permission types (deny, allow).
const PATTERN_TYPES: [i8; 2] = [3, 4];
const PERMISSIONS: [i8; 2] = [2, 3];

/// Asks once to set a rule or to remove it. Returns whether the broker has acknowledged that.
pub async fn make(
    realm: &Realm,
    cluster: &mut Cluster,
    connection: &Connection,
    rule: Rule,
    value: Option<u64>,
) -> bool {
    let change = realm.history.next_id();
    let sent = realm.history.now();
    realm.record(AccessEvent::ChangeSent { change, rule: rule.clone(), value, at: sent });
    let error = send(realm, cluster, connection, &rule, value).await;
    let span = realm.history.since(sent);
    let is_acked = error == Some(0) || (error == Some(RESOURCE_NOT_FOUND) && value.is_none());
    if is_acked {
        realm.record(AccessEvent::ChangeAcked { change, broker: connection.broker(), span });
    } else if let Some(error) = error.filter(|error| !passes(*error)) {
        let detail = format!("setting {rule:?} to {value:?}: error {error}");
        realm.history.record(Event::Malformed { client: cluster.client(), detail, at: span.done });
    }
    is_acked
}

/// Returns the error code, if there is a response.
async fn send(
    realm: &Realm,
    cluster: &mut Cluster,
    connection: &Connection,
    rule: &Rule,
    value: Option<u64>,
) -> Option<i16> {
    match rule {
        Rule::Acl(acl) if value.is_some() => cluster.error_of(connection, 1, |_| creation(acl)).await,
        Rule::Acl(acl) => cluster.error_of(connection, 1, |_| deletion(acl)).await,
        Rule::Audit => {
            let mode = value.map(|value| if value == 1 { "audit" } else { "enforce" });
            let request = requests::set((BROKER, ""), "authorizer.mode", mode);
            cluster.error_of(connection, ANY_VERSION, |_| request).await
        }
        Rule::Password(user) => {
            let request = credential(realm, user, value);
            cluster.error_of(connection, ANY_VERSION, |_| request).await
        }
        Rule::Quota(quota) => cluster.error_of(connection, ANY_VERSION, |_| rate(realm, *quota, value)).await,
    }
}

pub fn creation(acl: &Acl) -> CreateAclsRequest {
    let creation = AclCreation::default()
        .with_resource_type(acl.resource as i8)
        .with_resource_name(acl.name.clone().into())
        .with_resource_pattern_type(PATTERN_TYPES[usize::from(acl.is_prefix)])
        .with_principal(acl.principal.clone().into())
        .with_host(acl.host.clone().into())
        .with_operation(acl.operation as i8)
        .with_permission_type(PERMISSIONS[usize::from(acl.allows)]);
    CreateAclsRequest::default().with_creations(vec![creation])
}

/// A request whose filter matches this ACL alone.
pub fn deletion(acl: &Acl) -> DeleteAclsRequest {
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(acl.resource as i8)
        .with_resource_name_filter(Some(acl.name.clone().into()))
        .with_pattern_type_filter(PATTERN_TYPES[usize::from(acl.is_prefix)])
        .with_principal_filter(Some(acl.principal.clone().into()))
        .with_host_filter(Some(acl.host.clone().into()))
        .with_operation(acl.operation as i8)
        .with_permission_type(PERMISSIONS[usize::from(acl.allows)]);
    DeleteAclsRequest::default().with_filters(vec![filter])
}

fn credential(realm: &Realm, user: &str, password: Option<u64>) -> AlterUserScramCredentialsRequest {
    let (hash, mechanism) = match realm.scram_of(user) {
        Some(Mechanism::ScramSha512) => (Hash::Sha512, 2),
        _ => (Hash::Sha256, 1),
    };
    let request = AlterUserScramCredentialsRequest::default();
    let Some(number) = password else {
        let deletion =
            ScramCredentialDeletion::default().with_name(user.to_owned().into()).with_mechanism(mechanism);
        return request.with_deletions(vec![deletion]);
    };
    let salt = Realm::salt(number);
    let upsertion = ScramCredentialUpsertion::default()
        .with_name(user.to_owned().into())
        .with_mechanism(mechanism)
        .with_iterations(ITERATIONS.get() as i32)
        .with_salted_password(
            realm.salted.get(hash, &Realm::password(user, number), &salt, ITERATIONS).into(),
        )
        .with_salt(salt.into());
    request.with_upsertions(vec![upsertion])
}

/// A request that sets or removes a quota of the throttled client, whose id is the name of its user.
fn rate(realm: &Realm, quota: Quota, thousandths: Option<u64>) -> AlterClientQuotasRequest {
    let part = |kind: &String| {
        EntityData::default()
            .with_entity_type(kind.clone().into())
            .with_entity_name(Some(THROTTLED_USER.into()))
    };
    let operation = OpData::default()
        .with_key(quota.key().into())
        .with_value(thousandths.unwrap_or_default() as f64 / 1_000.0)
        .with_remove(thousandths.is_none());
    let entry = EntryData::default()
        .with_entity(realm.plan.quota_entity.iter().map(part).collect())
        .with_ops(vec![operation]);
    AlterClientQuotasRequest::default().with_entries(vec![entry])
}
