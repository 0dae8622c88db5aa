//! Executes the commands of `norn tier`. Brokers do this work, so that only they need the store's credentials.
//!
//! A `restore` looks up its source in the `catalog`, checks which records are `stored`, and fences the old cluster (`fence`).
//! It ends with the `creation` of a topic, or with a `late` take-over. The offsets of `groups` are restored once all topics
//! exist.

mod catalog;
mod concurrent;
mod creation;
mod fence;
mod groups;
mod late;
mod purge;
mod readers;
mod restore;
mod revival;
mod status;
mod stored;
mod verify;

use std::sync::Arc;

use norn_core::{
    controller::Failure,
    tier::api::{Command, Described, Detail, Entry, Source, TopicState, VERIFIED_AT_ONCE},
};
use norn_env::{
    budget::Budget,
    clock::{self, Duration},
};
use norn_protocol::ErrorCode;
use serde_json::{Value, json};

pub(super) use self::catalog::has_objects;
use self::{
    purge::{Mode, purge},
    readers::Readers,
};
use super::{TierContext, TierGroups, error::TierError};

/// The timeout of a command. The slowest command is the restore of a topic with thousands of partitions.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(900);
/// The timeout of each step that depends on other nodes.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(25);
/// How long `norn tier reclaim` waits for the cluster to become the owner again before it responds.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest chain of take-overs that a command follows.
const SUCCESSORS_MAX: usize = 256;
/// The maximum number of commands that use the store at a time. Each holds some manifests or objects in memory.
const COMMANDS_AT_ONCE: u64 = 2;

pub struct TierAdmin {
    pub groups: Arc<TierGroups>,
    permits: Budget,
    readers: Readers,
}

impl TierAdmin {
    pub fn new(groups: TierGroups) -> TierAdmin {
        TierAdmin {
            groups: Arc::new(groups),
            permits: Budget::new("tier commands", COMMANDS_AT_ONCE),
            readers: Readers::default(),
        }
    }

    /// Executes a command, and returns the result that [`Command`] documents.
    pub async fn execute(&self, command: Command) -> Result<Value, Failure> {
        let uses_store = !matches!(command, Command::Status { .. } | Command::Waiting { .. });
        // A topic may be deleted while its purge waits for a permit.
        let requested_state = match &command {
            Command::Purge { source } => {
                let image = self.groups.context.controller.catch_up().await;
                catalog::state_in(&image, source.topic_id)
            }
            _ => None,
        };
        self.limited(uses_store, Box::pin(self.dispatch(command, requested_state))).await
    }

    async fn limited(
        &self,
        uses_store: bool,
        work: impl Future<Output = Result<Value, Failure>>,
    ) -> Result<Value, Failure> {
        let permitted = async {
            // The status command needs no permit, because it matters most while the store hangs.
            let _permit = if uses_store { Some(self.permits.acquire(1).await) } else { None };
            work.await
        };
        clock::timeout_at(clock::now() + COMMAND_TIMEOUT, permitted).await.unwrap_or_else(|_| {
            let message = format!(
                "the remote storage did not complete the command within {} s",
                COMMAND_TIMEOUT.as_secs()
            );
            Err(Failure { code: ErrorCode::RequestTimedOut, message })
        })
    }

    async fn dispatch(
        &self,
        command: Command,
        requested_state: Option<TopicState>,
    ) -> Result<Value, Failure> {
        let context = &*self.groups.context;
        Ok(match command {
            Command::Status { is_led, after } => json!(status::page(context, is_led, after).await),
            Command::Folders { cluster, after } => {
                json!(catalog::folders(&context.store, cluster, after).await?)
            }
            Command::Describe { source, detail } => json!(describe(context, &source, detail).await?),
            Command::Leases { cluster } => json!(catalog::leases(context, &cluster).await?),
            Command::Verify { source, partition, from } => {
                json!(verify::from_offset(context, catalog::prefix_of(&source, partition), from).await?)
            }
            Command::Inspect { source, detail } => {
                json!(entries(context, &source, detail).await?)
            }
            Command::Waiting { is_led, after } => {
                json!(status::waiting(context, is_led, after).await)
            }
            Command::VerifyPartitions { source, partitions } if partitions.len() <= VERIFIED_AT_ONCE => {
                json!(verify::partitions(context, &source, &partitions).await?)
            }
            Command::Restore(requested) | Command::RestoreTopic(requested) => {
                json!(restore::restore(context, &self.readers, &requested).await?)
            }
            Command::RestoreGroups {} => json!(groups::restore(context, &self.groups).await?),
            Command::Purge { source } => {
                json!(purge(context, &source, requested_state, Mode::Remove).await?)
            }
            Command::CheckPurge { source } => {
                json!(purge(context, &source, None, Mode::Check).await?)
            }
            Command::Reclaim {} => json!(reclaim(context).await?),
            Command::VerifyPartitions { .. } => {
                return Err(refusal(format!(
                    "a single command can verify at most {VERIFIED_AT_ONCE} partitions"
                )));
            }
        })
    }
}

/// Describes a folder for a client that does not know topic states. Such a client restores every folder that is not the
/// cluster's own, so folders that must be restored explicitly are hidden from it.
async fn describe(context: &TierContext, source: &Source, detail: Detail) -> Result<Described, TierError> {
    let found = catalog::inspect(context, source, detail).await?;
    let is_own = catalog::is_known(&context.controller.image(), source.topic_id);
    let shown = found.filter(|found| is_own || matches!(found.state, TopicState::Tiered | TopicState::Taken));
    let topic = shown.map(|found| found.scan.topic).filter(|topic| topic.manifests > 0);
    Ok(Described { topic, is_own })
}

async fn entries(context: &TierContext, source: &Source, detail: Detail) -> Result<Vec<Entry>, TierError> {
    let Some(found) = catalog::inspect_records(context, source, detail).await? else { return Ok(vec![]) };
    // The marker of a take-over remains after the objects are deleted.
    if found.scan.topic.manifests == 0 && !has_objects(&context.store, source).await? {
        return Ok(vec![]);
    }
    let mut entry = Entry::from(found);
    if let Some(successor) = entry.successor.take() {
        entry.successor = Some(catalog::listed_successor(&context.store, successor).await?);
    }
    Ok(vec![entry])
}

async fn reclaim(context: &TierContext) -> Result<bool, Failure> {
    if context.controller.catch_up().await.tier_store().is_none() {
        return Err(refusal("this cluster has never used remote storage".to_owned()));
    }
    context.reclaim().await?;
    // After a crash the former leases must expire first, so it is normal to respond before the cluster is the owner.
    let owned = context.await_owner(clock::now() + CLUSTER_TIMEOUT);
    Ok(matches!(clock::wait_until(clock::now() + RECLAIM_TIMEOUT, owned).await, Ok(Ok(()))))
}

fn refusal(message: String) -> Failure {
    Failure { code: ErrorCode::PolicyViolation, message }
}

impl From<TierError> for Failure {
    fn from(error: TierError) -> Failure {
        let code =
            if error.is_lost_object() { ErrorCode::CorruptMessage } else { ErrorCode::KafkaStorageError };
        Failure { code, message: error.to_string() }
    }
}
