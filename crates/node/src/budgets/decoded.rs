//! The memory that requests keep from their decoding until their responses are encoded. It can be a hundred times their length.
//!
//! - Each connection has a small allowance. A request that fits never waits for another client.
//! - Any other request takes all its memory at once, from one shared budget. No request holds a part of a budget while it waits
//!   for more of it, and budgets are acquired in one order, so there is no deadlock: the frame of a request other than Produce,
//!   its decoded form, the records of a log directory, the decoded form of a Produce, and last a long response.
//! - Large requests have their own budget, so ordinary ones do not queue behind them.

use norn_env::{
    budget::{Budget, Permit},
    select,
};

use super::{Held, Holdings};

/// The allowance of each connection: enough for a Fetch of 200 partitions, or for as many small Produce requests.
const ALLOWANCE_BYTES: usize = 256 << 10;

/// A request is large if fewer than this number of its size fit into the budget.
const ORDINARY_REQUESTS_MIN: u64 = 8;

/// The shared budgets for decoded requests.
#[derive(Debug)]
pub struct DecodedRequests {
    pub(super) ordinary: Budget,
    pub(super) large: Budget,
    pub(super) produce: Budget,
}

/// The memory of one connection's requests.
#[derive(Debug)]
pub struct ConnectionMemory {
    allowance: Budget,
    pub holdings: Holdings,
}

/// The memory of one decoded request.
#[derive(Debug)]
pub struct Charge {
    _permit: Permit,
    /// `None` if the permit is part of the connection's allowance.
    _held: Option<Held>,
}

impl DecodedRequests {
    pub(super) fn new(bytes: u64) -> Self {
        DecodedRequests {
            ordinary: Budget::new("the memory for decoded requests", bytes),
            large: Budget::new("the memory for large decoded requests", bytes),
            produce: Budget::new("the memory for decoded Produce requests", bytes / 2),
        }
    }

    /// Returns the budget for a request that keeps `bytes`. `holds_records` says whether its frame is charged to a log directory.
    /// Such requests need their own budget, because the others may wait for that directory's memory.
    pub fn budget(&self, bytes: usize, holds_records: bool) -> &Budget {
        if holds_records {
            &self.produce
        } else if bytes as u64 > self.ordinary.limit() / ORDINARY_REQUESTS_MIN {
            &self.large
        } else {
            &self.ordinary
        }
    }
}

impl Default for ConnectionMemory {
    fn default() -> Self {
        let allowance = Budget::new("the connection's decoded requests", ALLOWANCE_BYTES as u64);
        ConnectionMemory { allowance, holdings: Holdings::default() }
    }
}

impl ConnectionMemory {
    /// Charges a request to the allowance, if it fits now.
    pub fn try_charge(&self, bytes: usize) -> Option<Charge> {
        if bytes > ALLOWANCE_BYTES {
            return None;
        }
        let permit = self.allowance.try_acquire(bytes)?;
        Some(Charge { _permit: permit, _held: None })
    }

    /// Charges a request to the allowance or to `shared`, whichever has the memory first. The caller sets a deadline.
    pub async fn charge(&self, bytes: usize, shared: &Budget) -> Charge {
        select! {
            permit = shared.acquire(bytes) => Charge { _permit: permit, _held: Some(self.holdings.hold(shared)) },
            permit = self.allowance.acquire(bytes), if bytes <= ALLOWANCE_BYTES => Charge { _permit: permit, _held: None },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::{FutureExt, poll};

    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn large_requests_take_turns_and_delay_no_others() {
        norn_env::testing::run(|| async {
            let decoded = DecodedRequests::new(16 * MIB as u64);
            let connection = ConnectionMemory::default();
            let charge =
                |bytes, holds_records| connection.charge(bytes, decoded.budget(bytes, holds_records));
            let first = charge(100 * MIB, false).await;
            let mut second = pin!(charge(3 * MIB, false));
            assert!(poll!(&mut second).is_pending());
            assert!(charge(MIB, false).now_or_never().is_some());
            assert!(charge(3 * MIB, true).now_or_never().is_some());
            drop(first);
            assert!(poll!(&mut second).is_ready());
        });
    }

    #[test]
    fn a_small_request_waits_only_for_its_own_connection() {
        norn_env::testing::run(|| async {
            let shared = Budget::new("memory", MIB as u64);
            let _others = shared.acquire(MIB).await;
            let connection = ConnectionMemory::default();
            assert!(connection.try_charge(ALLOWANCE_BYTES + 1).is_none());
            let earlier = connection.try_charge(ALLOWANCE_BYTES).unwrap();
            let mut next = pin!(connection.charge(1000, &shared));
            assert!(poll!(&mut next).is_pending());
            drop(earlier);
            assert!(poll!(&mut next).is_ready());
        });
    }
}
