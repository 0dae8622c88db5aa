//! Tracks the Produce requests of transactions across all relays, so that an error that requires an abort can arrive after their responses.
//!
//! At such an error, librdkafka 2.16 purges its queue. If a batch in flight then fails with a retriable error, the client queues that batch
//! again and never sends it. Its commit or abort waits for the batch until the transaction has timed out.

use std::collections::BTreeMap;
use std::sync::Arc;

use norn_env::clock::{self, Duration, Instant};
use norn_env::sync::Mutex;

/// The time in which a client acts on a response, or sends its lingering records. Its pause before a retry is longer.
const QUIET_PERIOD: Duration = Duration::from_millis(30);

/// The producers that are not quiet, by transactional id. Pure.
#[derive(Default)]
struct Producers(BTreeMap<String, Activity>);

#[derive(Default)]
struct Activity {
    in_flight: usize,
    last_response_at: Option<Instant>,
}

impl Activity {
    fn is_quiet(&self, now: Instant) -> bool {
        self.in_flight == 0 && self.last_response_at.is_none_or(|at| at + QUIET_PERIOD <= now)
    }
}

impl Producers {
    fn begin(&mut self, id: &str) {
        self.0.entry(id.to_owned()).or_default().in_flight += 1;
    }

    fn end(&mut self, id: &str, now: Instant) {
        let activity = self.0.get_mut(id).expect("a producer with a request in flight is kept");
        activity.in_flight -= 1;
        activity.last_response_at = Some(now);
        self.0.retain(|_, activity| !activity.is_quiet(now));
    }

    fn is_quiet(&self, id: &str, now: Instant) -> bool {
        self.0.get(id).is_none_or(|activity| activity.is_quiet(now))
    }
}

#[derive(Clone, Default)]
pub struct Transactions(Arc<Mutex<Producers>>);

impl Transactions {
    pub fn track(&self, id: &str) -> InFlight {
        self.0.lock().begin(id);
        InFlight { transactions: self.clone(), id: id.to_owned() }
    }

    /// Waits for a quiet period in which this transactional id has had no Produce in flight.
    pub async fn until_quiet(&self, id: &str) {
        loop {
            clock::idle_for(QUIET_PERIOD).await;
            if self.0.lock().is_quiet(id, clock::now()) {
                return;
            }
        }
    }
}

/// Counts a Produce as in flight, until it is dropped.
pub struct InFlight {
    transactions: Transactions,
    id: String,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.transactions.0.lock().end(&self.id, clock::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_producer_is_quiet_one_period_after_its_last_response_and_is_then_forgotten() {
        let start = clock::now();
        let later = start + QUIET_PERIOD;
        let mut producers = Producers::default();
        producers.begin("a");
        producers.begin("a");
        assert!(producers.is_quiet("b", start));

        producers.end("a", start);
        assert!(!producers.is_quiet("a", later));
        producers.end("a", start);
        assert!(!producers.is_quiet("a", start));
        assert!(producers.is_quiet("a", later));

        producers.begin("b");
        producers.end("b", later);
        assert!(!producers.0.contains_key("a"));
    }
}
