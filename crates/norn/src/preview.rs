//! The flags of every command that changes a cluster: `--dry-run` and `--json`.
//!
//! A dry run takes the same path as the change, and fails where the change would fail. It sets `validate_only` where Kafka's request
//! has that field. Otherwise it sends the request with an invalid value, if brokers check that value after all else (see [`probed`]).
//! If neither is possible, it skips the request, and asks the broker whether the client has the permission for it.

use std::collections::BTreeSet;

use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{DescribeClusterRequest, MetadataRequest};
use norn_core::acl::Operation;
use norn_protocol::ErrorCode;
use norn_protocol::client::topic_name;
use serde_json::Value;

use crate::client::{Client, ClientError, Grant, name_of};
use crate::columns::Format;

/// The result of a change, for each topic.
pub type Outcomes = Vec<(String, Result<(), ClientError>)>;

#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Preview {
    /// Show what would change, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub format: Format,
}

impl Preview {
    /// Makes the change, and reports it as text.
    pub const OFF: Preview = Preview { dry_run: false, format: Format { json: false } };

    /// Returns `done`, such as "deleted", or in a dry run "would" and the infinitive.
    pub fn verb(self, infinitive: &str, done: &str) -> String {
        if self.dry_run { format!("would {infinitive}") } else { done.to_owned() }
    }

    /// Returns the text, or with `--json` the object with the additional field `dryRun`.
    pub fn report(self, object: impl FnOnce() -> Value, text: impl FnOnce() -> String) -> String {
        let marked = || {
            let mut object = object();
            object["dryRun"] = self.dry_run.into();
            object
        };
        self.format.either(marked, text)
    }
}

/// Returns whether a response's set of authorized operations contains this one.
pub fn is_authorized(operations: i32, operation: Operation) -> bool {
    // A broker reports no operations to a client that may not describe the resource.
    operations & (1 << operation.code()) != 0
}

/// Interprets the outcome of a request with an invalid value, which changes nothing. If its error is the one `for_value`, it has
/// passed all the other checks of the change.
pub fn probed(outcome: Result<(), ClientError>, for_value: ErrorCode) -> Result<(), ClientError> {
    match outcome {
        Err(error) if error.code() == Some(for_value) => Ok(()),
        other => other,
    }
}

/// Returns for each topic the error that a change would get, if the topic does not exist or the client may not perform the operation.
/// `what` is the beginning of the error, before the topic's name.
pub async fn permitted_topics(
    client: &mut Client,
    names: impl IntoIterator<Item = &str>,
    operation: Operation,
    what: &str,
) -> Result<Outcomes, ClientError> {
    let topic = |name| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
    let request = MetadataRequest::default()
        .with_topics(Some(names.into_iter().map(topic).collect()))
        .with_allow_auto_topic_creation(false)
        .with_include_topic_authorized_operations(true);

    let mut outcomes = Vec::new();
    for topic in client.metadata(&request).await?.topics {
        let name = name_of(&topic).to_owned();
        let what = || format!("{what} topic {name}");
        let grant = Grant::topic(operation, &name);
        let mut outcome = grant.check(what, topic.error_code, None);
        if outcome.is_ok() && !is_authorized(topic.topic_authorized_operations, operation) {
            outcome = Err(grant.denied(what()));
        }
        outcomes.push((name, outcome));
    }
    Ok(outcomes)
}

/// Fails as a change of a group's offsets would, unless each topic exists and the client may read it.
pub async fn check_readable(
    client: &mut Client,
    names: &BTreeSet<&str>,
    what: &str,
) -> Result<(), ClientError> {
    let outcomes =
        permitted_topics(client, names.iter().copied(), Operation::Read, &format!("{what} in")).await?;
    outcomes.into_iter().try_for_each(|(_, outcome)| outcome)
}

/// Fails as the change would if the client may not perform this operation on the cluster.
pub async fn check_cluster_grant(
    client: &mut Client,
    operation: Operation,
    what: &str,
) -> Result<(), ClientError> {
    let request = DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
    let response = client.call(&request).await?;
    let grant = Grant::cluster(operation);
    grant.check(|| what.to_owned(), response.error_code, response.error_message.as_deref())?;
    if is_authorized(response.cluster_authorized_operations, operation) {
        Ok(())
    } else {
        Err(grant.denied(what.to_owned()))
    }
}
