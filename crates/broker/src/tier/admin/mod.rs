//! Executes the commands of `norn tier`. Brokers do this work, so that only they need the store's credentials.

mod catalog;
mod restore;
mod status;
mod verify;

use std::sync::Arc;

use norn_core::{
    controller::Failure,
    tier::api::{Command, Described},
};
use norn_env::{
    budget::Budget,
    clock::{self, Duration},
};
use norn_protocol::ErrorCode;
use serde_json::{json, Value};

use super::{error::TierError, TierContext};

/// How long a command may take. The longest is the restore of a topic with thousands of partitions.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(900);
/// The commands that use the store at once. Each holds some manifests, or one object.
const COMMANDS_AT_ONCE: u64 = 2;

pub(crate) struct TierAdmin {
    context: Arc<TierContext>,
    permits: Budget,
}

impl TierAdmin {
    pub fn new(context: Arc<TierContext>) -> TierAdmin {
        TierAdmin { context, permits: Budget::new("tier commands", COMMANDS_AT_ONCE) }
    }

    /// Returns the result that [`Command`] names.
    pub async fn execute(&self, command: Command) -> Result<Value, Failure> {
        let outcome =
            clock::timeout_at(clock::now() + COMMAND_TIMEOUT, Box::pin(self.dispatch(command))).await;
        outcome.unwrap_or_else(|_| {
            let message = format!("the remote storage has taken more than {} s", COMMAND_TIMEOUT.as_secs());
            Err(Failure { code: ErrorCode::RequestTimedOut, message })
        })
    }

    async fn dispatch(&self, command: Command) -> Result<Value, Failure> {
        let context = &*self.context;
        // The status is needed most while the store hangs.
        let _permit = match command {
            Command::Status { .. } => None,
            _ => Some(self.permits.acquire(1).await),
        };
        Ok(match command {
            Command::Status { is_led, after } => json!(status::page(context, is_led, after).await),
            Command::Folders { cluster, after } => {
                json!(catalog::folders(&context.store, cluster, after).await?)
            }
            Command::Describe { source, is_brief } => {
                let topic = catalog::describe(&context.store, &source, is_brief).await?;
                json!(Described {
                    topic,
                    is_own: catalog::is_own(&context.controller.image(), source.topic_id)
                })
            }
            Command::Claims { cluster } => json!(catalog::claims(context, &cluster).await?),
            Command::Verify { source, partition, from } => {
                json!(verify::from_offset(context, &catalog::prefix_of(&source, partition), from).await?)
            }
            Command::Restore(asked) => json!(restore::restore(context, &asked).await?),
        })
    }
}

impl From<TierError> for Failure {
    fn from(error: TierError) -> Failure {
        let code =
            if error.is_lost_object() { ErrorCode::CorruptMessage } else { ErrorCode::KafkaStorageError };
        Failure { code, message: error.to_string() }
    }
}
