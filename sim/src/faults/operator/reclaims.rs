//! Runs `norn tier reclaim` when faults have given every broker other addresses than the store's last owner had.
//!
//! Such a cluster cannot be told from a clone, so it waits for this command. Even rolling restarts lead there, if the cluster is not
//! the owner between them. So does the removal of all brokers of the last owner, before the cluster is the owner again.
//!
//! The operator goes by the addresses and not by the brokers' health, so a needless wait still fails the run.

use std::time::Duration;

use norn_clients::check::History;
use norn_clients::workload::Phase;
use norn_core::metadata::Image;
use norn_core::tier::api::Command;
use norn_core::tier::candidacy::{endpoints_name, is_endpoints_name};
use norn_core::tier::store_folder;
use norn_env::clock;
use norn_env::task::{self, Handle};
use serde_json::json;
use tokio::sync::watch;

use super::Operator;
use crate::faults::Fault;
use crate::faults::injector::FaultInjector;
use crate::tape::{Tape, Timed};
use crate::world::{host_numbers, on_host, tier};

/// The command is repeated, because a broker forgets it in a restart.
const INTERVAL: Duration = Duration::from_secs(1);

/// Watches the addresses until the phase `Done`, if the tape has a store, and changes addresses or removes nodes.
pub fn start_reclaims(
    injector: &FaultInjector,
    tape: &Tape,
    phase: watch::Receiver<Phase>,
) -> Option<Handle<Option<()>>> {
    let retires_address = |timed: &Timed| {
        matches!(timed.fault, Fault::SecureCluster | Fault::AddressChange { .. } | Fault::Remove { .. })
    };
    if tape.world.store.is_none() || !tape.faults.iter().any(retires_address) {
        return None;
    }

    let injector = injector.clone();
    let tape = tape.clone();
    let work = async move {
        let mut operator = Operator::new(&injector, &tape, &History::new(), "reclaim");
        while *phase.borrow() < Phase::Done {
            if has_moved(&operator.newest.image()) {
                operator.tools().ask(&json!(Command::Reclaim {})).await;
            }
            clock::sleep(INTERVAL).await;
        }
    };
    Some(task::spawn("reclaims", on_host("reclaims", host_numbers::RECLAIMS, work)))
}

/// Whether the cluster needs its store, and the store has recorded only addresses that no running broker has.
fn has_moved(image: &Image) -> bool {
    let is_used = image.topics().any(|topic| topic.uses_store()) || image.deleted_tiers().next().is_some();
    if !is_used {
        return false;
    }
    let Some(store) = image.tier_store() else { return false };
    let folder = store_folder(image.cluster_id().unwrap_or_default(), store.id);
    let mut recorded = tier::store().names(&folder);
    recorded.retain(|name| is_endpoints_name(name));
    let running: Vec<_> = image.brokers().filter(|broker| !broker.fenced).collect();
    let is_known =
        running.iter().any(|broker| recorded.contains(&endpoints_name(&folder, &broker.endpoints)));
    !recorded.is_empty() && !running.is_empty() && !is_known
}
