//! The flags of every command that changes a cluster: `--dry-run` and `--json`.
//!
//! A dry run takes the same path as the change, and fails where the change would fail. It sets `validate_only` where Kafka's request
//! has that field. Otherwise it skips the request, and asks the broker whether the client has the permission for it.

use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{DescribeClusterRequest, MetadataRequest};
use norn_core::acl::Operation;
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

/// Returns the metadata of these topics, with the operations that the client may perform on each.
pub async fn with_operations(
    client: &mut Client,
    names: impl IntoIterator<Item = &str>,
) -> Result<Vec<MetadataResponseTopic>, ClientError> {
    let topic = |name| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
    let request = MetadataRequest::default()
        .with_topics(Some(names.into_iter().map(topic).collect()))
        .with_allow_auto_topic_creation(false)
        .with_include_topic_authorized_operations(true);
    Ok(client.metadata(&request).await?.topics)
}

/// Returns for each topic the error that a change would get, if the topic does not exist or the client may not perform the operation.
/// `verb` names the change in the error.
pub async fn permitted_topics(
    client: &mut Client,
    names: &[&str],
    operation: Operation,
    verb: &str,
) -> Result<Outcomes, ClientError> {
    let mut outcomes = Vec::new();
    for topic in with_operations(client, names.iter().copied()).await? {
        let name = name_of(&topic).to_owned();
        let what = || format!("could not {verb} topic {name}");
        let grant = Grant::topic(operation, &name);
        let mut outcome = grant.check(what, topic.error_code, None);
        if outcome.is_ok() && !is_authorized(topic.topic_authorized_operations, operation) {
            outcome = Err(grant.denied(what()));
        }
        outcomes.push((name, outcome));
    }
    Ok(outcomes)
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
