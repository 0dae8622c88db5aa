//! Sends the `norn tier` commands to brokers.

use kafka_protocol::messages::MetadataRequest;
use norn_core::acl::Operation;
use norn_core::tier::api::{Command, TierResponse};
use norn_env::clock::{self, Duration};
use serde::de::DeserializeOwned;

use crate::client::{Client, ClientError, Grant};

/// The timeout for a command that reads the object store. The broker's own timeout is shorter.
const STORE_TIMEOUT: Duration = Duration::from_secs(930);
const STATUS_TIMEOUT: Duration = Duration::from_secs(15);

/// A command's description for error messages, the ACL operation that it requires, and its timeout.
struct Purpose {
    what: String,
    operation: Operation,
    timeout: Duration,
}

impl Purpose {
    fn for_command(command: &Command) -> Purpose {
        match command {
            Command::Status { .. } | Command::Waiting { .. } => Purpose::status(),
            Command::Folders { .. }
            | Command::Describe { .. }
            | Command::Leases { .. }
            | Command::Inspect { .. } => Purpose::read(),
            Command::Verify { .. } | Command::VerifyPartitions { .. } => Purpose::alter("verify the store"),
            Command::Restore(requested) | Command::RestoreTopic(requested) => {
                Purpose::alter(&format!("restore topic {}", requested.name))
            }
            Command::RestoreGroups {} => Purpose::alter("restore the offsets of groups"),
            Command::Purge { source } | Command::CheckPurge { source } => {
                Purpose::alter(&format!("purge topic {}", source.topic_id))
            }
            Command::Reclaim {} => Purpose::alter("reclaim the store"),
        }
    }

    fn status() -> Purpose {
        Purpose {
            what: "read the state of tiered topics".to_owned(),
            timeout: STATUS_TIMEOUT,
            ..Purpose::read()
        }
    }

    fn read() -> Purpose {
        Purpose { what: "read the store".to_owned(), operation: Operation::Describe, timeout: STORE_TIMEOUT }
    }

    fn alter(what: &str) -> Purpose {
        Purpose { what: what.to_owned(), operation: Operation::Alter, timeout: STORE_TIMEOUT }
    }
}

/// Sends a command to this broker, or to any.
pub(super) async fn ask<T: DeserializeOwned>(
    client: &mut Client,
    broker: Option<i32>,
    command: &Command,
) -> Result<T, ClientError> {
    let Purpose { what, operation, timeout } = Purpose::for_command(command);
    let connection = match broker {
        Some(id) => client.broker(id).await?,
        None => client.any().await?,
    };
    let address = connection.address().to_owned();
    let advice = "is it a Norn broker, and does it still run?";
    let unknown = || ClientError::NotAdmitted { address: address.clone(), advice };
    let request = serde_json::to_vec(command).expect("a command serializes to JSON");
    let response = match clock::timeout_at(clock::now() + timeout, connection.call_private(&request)).await {
        Ok(Err(ClientError::Closed { .. })) => return Err(unknown()),
        Ok(response) => response?,
        Err(elapsed) => return Err(ClientError::Lost { address, source: elapsed.into() }),
    };
    let reply: TierResponse<T> = serde_json::from_slice(&response).map_err(|_| unknown())?;
    Grant::cluster(operation).check(|| format!("could not {what}"), reply.error_code, Some(&reply.error))?;
    reply.result.ok_or_else(unknown)
}

pub(super) async fn cluster_id(client: &mut Client) -> Result<String, ClientError> {
    let response = client.metadata(&MetadataRequest::default().with_topics(Some(vec![]))).await?;
    Ok(response.cluster_id.as_deref().unwrap_or_default().to_owned())
}
