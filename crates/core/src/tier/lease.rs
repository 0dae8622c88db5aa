//! The objects that record the owner of an object store.
//!
//! | name | meaning |
//! | --- | --- |
//! | `CLUSTER/store-ID/marker` | This is the store with that id. |
//! | `CLUSTER/store-ID/owner-NUMBER` | The cluster that has created the highest [`OwnerEpoch`] is the owner. |
//! | `CLUSTER/store-ID/claim-...` | The [`Lease`] of a running broker. |
//! | `CLUSTER/store-ID/closed` | Another cluster has taken over. Nobody becomes the owner until an operator says so. |
//! | `CLUSTER/store-ID/reopened-NONCE` | An operator has removed `closed`, which a broker may never have seen. |
//! | `CLUSTER/taken/TOPIC-ID` | The objects of this topic belong to a topic that was restored from it. |

use std::time::Duration;

use norn_protocol::types::TopicId;
use serde::{Deserialize, Serialize};

use super::{FencingToken, cluster_folder};

/// A longer interval in a lease counts as this one, so that a garbled name cannot block the store forever.
const INTERVAL_MAX: Duration = Duration::from_secs(86_400);

/// The name of the marker in a [`store_folder`](super::store_folder).
pub fn marker_name(folder: &str) -> String {
    format!("{folder}/marker")
}

/// The name of the object that a takeover leaves in the old cluster's [`store_folder`](super::store_folder).
pub fn closed_name(folder: &str) -> String {
    format!("{folder}/closed")
}

/// The name of an object that takes the place of [`closed_name`]. `nonce` is random.
pub fn reopened_name(folder: &str, nonce: u64) -> String {
    format!("{folder}/reopened-{nonce:016x}")
}

/// The folder with an object for each topic of this cluster id that was taken over.
pub fn taken_folder(cluster: &str) -> String {
    format!("{}/taken", cluster_folder(cluster))
}

/// The name of the object that records which topic has taken this one over.
pub fn taken_name(cluster: &str, topic: TopicId) -> String {
    format!("{}/{topic}", taken_folder(cluster))
}

/// One period in which a cluster owns a store. The default value stands for the time before the first owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OwnerEpoch {
    pub number: u64,
    /// A random number by which a cluster recognises its own object after a crash or a lost response.
    pub nonce: u64,
}

impl OwnerEpoch {
    pub fn new(number: u64, nonce: u64) -> OwnerEpoch {
        OwnerEpoch { number, nonce }
    }

    /// The name of the epoch's object. It lacks the nonce, so that only one of several clusters can create it.
    pub fn name(self, folder: &str) -> String {
        format!("{folder}/owner-{:020}", self.number)
    }

    /// The content of the epoch's object.
    pub fn text(self) -> String {
        format!("{:016x}\n", self.nonce)
    }

    /// The number in the name of an epoch's object.
    pub fn number_of(name: &str) -> Option<u64> {
        name.rsplit_once("/owner-")?.1.parse().ok()
    }
}

/// A broker's lease on the store, which shows that it is alive. All fields are in the object's name, so one listing shows all
/// leases.
///
/// The name begins like that of a [`FencingToken`], so clusters below feature level 7 respect it too.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lease {
    pub fencing_token: FencingToken,
    /// The number of the owner epoch.
    pub epoch: u64,
    /// A random number of the broker's process.
    pub holder: u64,
    /// The renewal counter. It rises only after a confirmed put, so the late puts of a dead process look like at most one
    /// renewal.
    pub renewal: u64,
    /// The time between renewals.
    pub interval: Duration,
    pub state: LeaseState,
}

/// A broker's state at the time that it wrote its lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaseState {
    /// The broker is an active member of a running cluster.
    Held,
    /// The broker runs, but is fenced or reaches no controller. It may belong to the reader's own cluster.
    Isolated,
    /// The broker has stopped using the store.
    Released,
}

impl LeaseState {
    fn word(self) -> &'static str {
        match self {
            LeaseState::Held => "held",
            LeaseState::Isolated => "isolated",
            LeaseState::Released => "released",
        }
    }
}

impl Lease {
    /// The lease of a process that has not written one yet.
    pub fn new(holder: u64, interval: Duration) -> Lease {
        Lease {
            fencing_token: FencingToken::default(),
            epoch: 0,
            holder,
            renewal: 0,
            interval,
            state: LeaseState::Released,
        }
    }

    pub fn name(&self, folder: &str) -> String {
        let fencing_token = self.fencing_token.name(folder, self.holder);
        format!(
            "{fencing_token}-{}-{}-{}-{}",
            self.epoch,
            self.renewal,
            self.interval.as_millis(),
            self.state.word()
        )
    }

    /// Reverses [`Lease::name`]. The fencing token of a cluster below feature level 7 is no lease.
    pub fn of_name(name: &str) -> Option<Lease> {
        let fields: Vec<_> = name.rsplit_once("/claim-")?.1.split('-').collect();
        let [_, holder, epoch, renewal, interval_ms, word] = fields[..] else { return None };
        let states = [LeaseState::Held, LeaseState::Isolated, LeaseState::Released];
        Some(Lease {
            fencing_token: FencingToken::of_name(name)?,
            epoch: epoch.parse().ok()?,
            holder: u64::from_str_radix(holder, 16).ok()?,
            renewal: renewal.parse().ok()?,
            interval: Duration::from_millis(interval_ms.parse().ok()?).min(INTERVAL_MAX),
            state: states.into_iter().find(|state| state.word() == word)?,
        })
    }
}
