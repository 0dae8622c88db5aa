//! Sets `reassignment.rate` for the duration of a command.
//!
//! Kafka's tool instead lists replicas in the settings of their topics. Those lists also slow down a replica that catches up after a
//! restart, long after the move. `reassignment.rate` never applies to anything but moves.

use norn_core::throttle::MOVE_RATE;

use super::plan::Plan;
use crate::client::{Client, ClientError, through_failover};
use crate::configs::{Edits, Resource};
use crate::failed::Failed;
use crate::output::warn;
use crate::replicas::{self, named};

pub struct Throttle {
    rate: u64,
    former: Option<u64>,
}

impl Throttle {
    /// Checks that the rate can be set. It applies to all moves, so this fails while other partitions are moving.
    pub async fn prepare(client: &mut Client, plan: &Plan, rate: u64) -> Result<Throttle, Failed> {
        let moves = replicas::moves(client).await?;
        let others = named(moves.keys().filter(|partition| !plan.contains_key(*partition)));
        if !others.is_empty() {
            return Err(Failed::because(format!(
                "--throttle would also apply to the moves of {others}: wait for them, or limit all moves with \
                 `norn cluster config {MOVE_RATE}={rate}`"
            )));
        }

        let validate_only = true;
        alter(client, Some(rate), validate_only).await?;
        let former = cluster_rate(client).await?;
        if former == Some(rate) {
            warn(&format!(
                "this rate is already set, and stays until `norn cluster config --unset {MOVE_RATE}`"
            ));
        }
        Ok(Throttle { rate, former })
    }

    pub async fn set(&self, client: &mut Client) -> Result<(), ClientError> {
        alter(client, Some(self.rate), false).await
    }

    /// Restores the former rate, unless an operator has set another one meanwhile.
    pub async fn restore(&self, client: &mut Client) -> Result<(), Failed> {
        let restored = through_failover(async || {
            if cluster_rate(client).await? == Some(self.rate) {
                alter(client, self.former, false).await?;
            }
            Ok(())
        });
        restored.await.map_err(|error| {
            let edit =
                self.former.map_or(format!("--unset {MOVE_RATE}"), |rate| format!("{MOVE_RATE}={rate}"));
            Failed::because(format!(
                "the throttle is still set, so run `norn cluster config {edit}`: {error}"
            ))
        })
    }
}

/// Returns the rate that is set for all brokers.
pub async fn cluster_rate(client: &mut Client) -> Result<Option<u64>, ClientError> {
    let settings = Resource::Cluster.settings(client).await?;
    let setting = settings.iter().find(|setting| setting.name == MOVE_RATE && setting.is_own);
    Ok(setting.and_then(|setting| setting.value.as_ref()?.parse().ok()))
}

async fn alter(client: &mut Client, rate: Option<u64>, validate_only: bool) -> Result<(), ClientError> {
    let value = rate.map(|rate| rate.to_string());
    Resource::Cluster.alter(client, &Edits::one(MOVE_RATE, value.as_deref()), validate_only).await
}
