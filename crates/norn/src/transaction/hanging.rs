//! `norn transaction find-hanging`: the transactions that are open in a partition, but at no coordinator.

use std::collections::BTreeSet;

use kafka_protocol::messages::{
    DescribeAclsRequest, DescribeTransactionsRequest, MetadataRequest, TransactionalId,
};
use norn_core::acl::{Operation, ResourceType};
use norn_env::clock;
use norn_protocol::ErrorCode;

use super::open::{self, OpenTransaction, OpenTransactions};
use crate::acl::ANY;
use crate::client::{
    Client, ClientError, Coordinated, Grant, Leaders, Partition, offsets, str_bytes, until_complete,
};
use crate::columns::Format;

/// Searches these topics, or all. A leader or a coordinator that does not answer is an error, since the result may then be wrong.
pub async fn run(client: &mut Client, topics: &[String], format: Format) -> Result<String, ClientError> {
    let leaders = if topics.is_empty() {
        let request = MetadataRequest::default().with_topics(None).with_allow_auto_topic_creation(false);
        Leaders::in_metadata(&client.metadata(&request).await?.topics)
    } else {
        Leaders::read(client, topics.iter().map(String::as_str), Operation::Read).await?
    };
    let mut errors = Vec::new();
    let logs = offsets::bounds(client, &leaders, leaders.partitions(), &mut errors).await;
    let mut transactions = open::in_partitions(client, &leaders, &open::unstable(&logs), &mut errors).await;
    ask_coordinators(client, &leaders, &mut transactions, &mut errors).await?;
    let hanging: Vec<&OpenTransaction> =
        transactions.values().flatten().filter(|open| open.owner.is_none()).collect();

    let now_ms = clock::wall_ms();
    let json = || hanging.iter().map(|open| open.json(now_ms)).collect();
    ClientError::partial(format.either(json, || open::table(&hanging, now_ms).to_string()), errors)
}

/// Adds the owners of the transactions, and an error if any coordinator has not answered or may have hidden an owner. Removes
/// the transactions that have ended meanwhile.
pub async fn ask_coordinators(
    client: &mut Client,
    leaders: &Leaders,
    transactions: &mut OpenTransactions,
    errors: &mut Vec<ClientError>,
) -> Result<(), ClientError> {
    if transactions.is_empty() {
        return Ok(());
    }
    let coordinators = Coordinated::Transaction.all_coordinators(client).await;
    let ((), failures) = until_complete(async |failures: &mut Vec<ClientError>| {
        let ids = client.brokers().await?;
        open::add_owners(client, &ids, transactions, failures).await;
        Ok(())
    })
    .await?;
    errors.extend(failures);

    let without_owner = transactions.values().flatten().filter(|open| open.owner.is_none());
    let suspects: BTreeSet<Partition> = without_owner.map(|open| open.partition.clone()).collect();
    if suspects.is_empty() {
        return Ok(());
    }
    errors.extend(check_all_ids_visible(client).await.err());
    errors.extend(check_unchanged(client, coordinators).await.err());

    // A transaction may have ended between the two questions. A coordinator forgets a partition only after writing its marker, so a
    // transaction that is still open now does hang.
    let still_open = open::in_partitions(client, leaders, &suspects, errors).await;
    for (partition, of_partition) in transactions {
        let later = still_open.get(partition).map_or(&[][..], Vec::as_slice);
        let is_still_open = |offset: i64| later.iter().any(|later| later.start_offset == offset);
        of_partition.retain(|open| open.owner.is_some() || is_still_open(open.start_offset));
    }
    Ok(())
}

/// Fails unless all coordinators are where they were before the listing. One that was offline or has moved may have listed nothing.
async fn check_unchanged(
    client: &mut Client,
    before: Result<Leaders, ClientError>,
) -> Result<(), ClientError> {
    if before? == Coordinated::Transaction.all_coordinators(client).await? {
        return Ok(());
    }
    Err(Coordinated::Transaction.some_missing("a coordinator has just moved, so try again".to_owned()))
}

/// A coordinator silently omits the ids that the client may not describe. Each id has the permissions of a name or prefix in
/// the ACLs, or else those of the wildcard, so it suffices to try these.
async fn check_all_ids_visible(client: &mut Client) -> Result<(), ClientError> {
    let what = || "could not list all transactions".to_owned();
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(ResourceType::TransactionalId.code())
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    let acls = client.call(&request).await?;
    if acls.error_code == ErrorCode::SecurityDisabled.code() {
        return Ok(());
    }
    Grant::cluster(Operation::Describe).check(what, acls.error_code, acls.error_message.as_deref())?;

    let names = acls.resources.into_iter().map(|resource| resource.resource_name);
    let ids = names.chain([str_bytes("*")]).map(TransactionalId).collect();
    let request = DescribeTransactionsRequest::default().with_transactional_ids(ids);
    for state in client.call(&request).await?.transaction_states {
        if state.error_code == ErrorCode::TransactionalIdAuthorizationFailed.code() {
            let id = state.transactional_id.0.as_str();
            return Err(Grant::transactional_id(Operation::Describe, id).denied(what()));
        }
    }
    Ok(())
}
