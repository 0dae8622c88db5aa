//! A quota as it applies to one client.

use serde::{Deserialize, Serialize};

use super::rates::{QuotaKind, Rate};

/// The length of the prefix of a client id that selects its bucket. This bounds the memory of a bucket.
const CLIENT_ID_BYTES_MAX: usize = 255;

/// The client that a request is charged to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Payer {
    /// The name of its principal, without the type.
    pub user: String,
    /// Empty if the request has none.
    pub client_id: String,
}

/// A rate, and the clients that share it. Clients with equal limits use the same bucket, so a changed rate starts without debt.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Limit {
    pub kind: QuotaKind,
    pub rate: Rate,
    /// The user or the address; `None` if all users share the rate.
    pub(super) owner: Option<String>,
    /// `None` if all client ids share the rate.
    pub(super) client_id: Option<Vec<u8>>,
}

impl Limit {
    pub(super) fn new(kind: QuotaKind, rate: Rate, owner: Option<&str>, client_id: Option<&str>) -> Limit {
        let client_id = client_id.map(|id| id.as_bytes()[..id.len().min(CLIENT_ID_BYTES_MAX)].to_vec());
        Limit { kind, rate, owner: owner.map(str::to_owned), client_id }
    }

    /// The limit on the new connections of a listener, or of the whole broker. As in Kafka, a rate of 0 admits one per second.
    pub fn of_new_connections(per_second: u64, listener: Option<&str>) -> Limit {
        let rate = Rate::new(per_second.max(1) as f64).expect("a positive number is a rate");
        Limit::new(QuotaKind::Connection, rate, None, listener)
    }

    /// Returns the tokens per second: bytes, thread seconds, partitions or connections.
    pub fn per_second(&self) -> f64 {
        match self.kind {
            QuotaKind::Request => self.rate.get() / 100.0,
            _ => self.rate.get(),
        }
    }
}
