//! The outcomes of a broker's recent requests. A retry gets the first outcome instead of being executed again.

use bytes::Bytes;
use imbl::OrdMap;
use norn_protocol::types::BrokerEpoch;

/// The outcomes of one incarnation's requests, by counter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RequestWindow {
    pub epoch: BrokerEpoch,
    pub(super) outcomes: OrdMap<u64, Bytes>,
    /// Outcomes of requests below this counter are dropped, since the sender has them.
    pub(super) lowest_unanswered: u64,
}

/// Whether a request was executed before.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Known {
    /// The request was executed, with this outcome.
    Outcome(Bytes),
    /// The result was dropped after the sender acknowledged it. This request is therefore a delayed duplicate, and nobody waits
    /// for its response.
    Dropped,
    /// The request was not executed.
    New,
}

impl RequestWindow {
    pub fn new(epoch: BrokerEpoch) -> RequestWindow {
        RequestWindow { epoch, outcomes: OrdMap::new(), lowest_unanswered: 0 }
    }

    pub fn known(&self, counter: u64) -> Known {
        match self.outcomes.get(&counter) {
            Some(outcome) => Known::Outcome(outcome.clone()),
            None if counter < self.lowest_unanswered => Known::Dropped,
            None => Known::New,
        }
    }

    /// The number of outcomes that remain once those below `lowest_unanswered` are dropped.
    pub fn kept_from(&self, lowest_unanswered: u64) -> usize {
        match self.outcomes.get_min() {
            Some((oldest, _)) if *oldest < lowest_unanswered => {
                self.outcomes.range(lowest_unanswered..).count()
            }
            _ => self.outcomes.len(),
        }
    }

    /// Stores an outcome and drops those below `lowest_unanswered`, except the new one, which the sender cannot have yet.
    pub(super) fn keep(
        &mut self,
        counter: u64,
        lowest_unanswered: u64,
        outcome: Bytes,
    ) -> Result<(), &'static str> {
        if counter < self.lowest_unanswered {
            return Err("the result of this request was already dropped");
        }
        self.lowest_unanswered = self.lowest_unanswered.max(lowest_unanswered.min(counter));
        while let Some((oldest, _)) = self.outcomes.get_min() {
            if *oldest >= self.lowest_unanswered {
                break;
            }
            let oldest = *oldest;
            self.outcomes.remove(&oldest);
        }
        self.outcomes.insert(counter, outcome);
        Ok(())
    }
}
