//! Builds a response within a memory budget, for APIs whose response entries are much larger than the names in the request.

use kafka_protocol::protocol::{Encodable, StrBytes};
use norn_node::budgets::{Budgets, Reservation};
use norn_protocol::{ErrorCode, fetch::Part, response::Entries};
use tracing::info;

use crate::{
    api::{Responder, Yielder, common::request::strings::str_bytes},
    server::Response,
};

/// The name of this module's logger, which operators' filters may contain.
const LOG_TARGET: &str = "norn_broker::api::listing";

/// The error of an entry that the response has no space for.
pub(in crate::api) const RESPONSE_FULL: ErrorCode = ErrorCode::PolicyViolation;

/// The message of [`RESPONSE_FULL`], for responses that have one.
pub(in crate::api) fn response_full_message() -> Option<StrBytes> {
    Some(StrBytes::from_static_str("The response is full: request fewer items at once."))
}

/// The number of bytes between yields. Encoding this much takes about a millisecond.
const BYTES_BETWEEN_YIELDS: usize = 64 << 10;

/// The main array of a response. It keeps only the encoding of each entry.
pub(in crate::api) struct Listing<T> {
    responder: Responder,
    entries: Entries<T>,
    reservation: Reservation,
    /// The number of entries that did not fit.
    refused: usize,
    yielder: Yielder,
    yielded_at_bytes: usize,
}

impl<T: Encodable + Default> Listing<T> {
    pub fn new(responder: Responder, budgets: &Budgets) -> Self {
        let entries = Entries::new(responder.key, responder.version);
        let reservation = budgets.long_responses().reservation();
        Listing {
            responder,
            entries,
            reservation,
            refused: 0,
            yielder: Yielder::default(),
            yielded_at_bytes: 0,
        }
    }

    /// Adds the entry that `describe` produces. If it does not fit, adds `refusal`, which has the error [`RESPONSE_FULL`]. After
    /// the first refusal `describe` is no longer run, so the budget also bounds the work.
    pub async fn add(&mut self, describe: impl Future<Output = T>, refusal: impl FnOnce() -> T) {
        if self.refused > 0 || !self.push(describe.await).await {
            self.refused += 1;
            self.entries.push_within(&refusal(), usize::MAX);
        }
        self.tick().await;
    }

    /// Adds an entry if there is space, and returns whether there was.
    async fn push(&mut self, entry: T) -> bool {
        let Responder { version, bytes_max, .. } = self.responder;
        if self.entries.push_within(&entry, bytes_max.min(self.reservation.bytes())) {
            return true;
        }
        let bytes = self.entries.bytes() + entry.compute_size(version).unwrap_or(0);
        bytes <= bytes_max
            && self.reservation.grow_to(bytes).await
            && self.entries.push_within(&entry, bytes_max)
    }

    /// Reserves memory for entries of `bytes` in total, before any is added. Returns false if it does not become free in time.
    pub async fn reserve(&mut self, bytes: usize) -> bool {
        self.reservation.reserve(bytes).await
    }

    /// Returns the memory of the response, for a handler that collects an entry page by page. `None` if the response is full.
    pub fn reservation(&mut self) -> Option<&mut Reservation> {
        (self.refused == 0).then_some(&mut self.reservation)
    }

    /// Adds an entry regardless of the budget, for responses whose size is bounded in another way.
    pub async fn add_beyond(&mut self, entry: T) {
        self.entries.push_within(&entry, usize::MAX);
        drop(entry);
        self.tick().await;
    }

    async fn tick(&mut self) {
        self.yielder.tick().await;
        if self.entries.bytes() - self.yielded_at_bytes >= BYTES_BETWEEN_YIELDS {
            self.yielded_at_bytes = self.entries.bytes();
            tokio::task::yield_now().await;
        }
    }

    /// Encodes the response. `envelope` holds its other fields, and `with_entries` sets its array.
    pub fn respond<R: Encodable>(self, envelope: R, with_entries: fn(R, Vec<T>) -> R) -> Response {
        let Responder { key, correlation, .. } = self.responder;
        if self.refused > 0 {
            info!(
                target: LOG_TARGET,
                "a {key:?} response ran out of memory after {} bytes (queued.max.request.bytes): its last \
                 {} entries have an error",
                self.entries.bytes(),
                self.refused
            );
        }
        match self.entries.finish(correlation, envelope, with_entries) {
            Ok(parts) => {
                Response::parts(parts.into_iter().map(Part::Bytes).collect()).holding(self.reservation)
            }
            Err(error) => Response::broken(error.to_string()),
        }
    }
}

/// A byte budget for the per-partition error messages of one response. A partition takes four bytes in a request, but its message
/// takes hundreds.
#[derive(Default)]
pub(in crate::api) struct Messages {
    bytes: usize,
}

impl Messages {
    /// The budget in bytes, enough for 10,000 typical messages.
    const BYTES_MAX: usize = 1 << 20;

    /// The message for the next error. Once the budget is spent, errors have only their code.
    pub fn admit(&mut self, message: &str) -> Option<StrBytes> {
        self.bytes += message.len();
        (self.bytes <= Self::BYTES_MAX).then(|| str_bytes(message))
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::{ApiKey, describe_groups_response::DescribedGroup};
    use norn_config::Threads;
    use norn_node::budgets::MemoryPlan;

    use super::*;

    #[test]
    fn nothing_is_described_after_the_first_entry_without_space() {
        norn_env::testing::run(|| async {
            let responder =
                Responder { key: ApiKey::DescribeGroups, version: 0, correlation: 1, bytes_max: 2500 };
            let threads = Threads { workers: 1, replication_connections: 1, disk: Default::default() };
            let budgets = Budgets::new(MemoryPlan::new(None, None, threads, 1), []);
            let mut listing = Listing::new(responder, &budgets);
            let mut described = 0;
            for _ in 0..10 {
                let describe = async {
                    described += 1;
                    DescribedGroup::default().with_protocol_data(str_bytes(&"p".repeat(1000)))
                };
                listing.add(describe, DescribedGroup::default).await;
            }
            assert_eq!((described, listing.refused), (3, 8));
        });
    }
}
