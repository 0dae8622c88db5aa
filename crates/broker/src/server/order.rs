//! Makes the requests of one connection take effect in their order, as Kafka's protocol guarantees.
//!
//! Kafka reads a request only after it has sent the previous response. Here a request starts once the earlier responses are made,
//! even if they are not sent yet. Only consecutive requests of one [`PIPELINED`] API overlap.

use kafka_protocol::messages::ApiKey;
use tokio::sync::watch;

/// The APIs that keep the order of their own requests. Produce and OffsetCommit enter the queues of their partitions and
/// coordinators in order, and a Fetch reads only after the earlier responses are sent.
const PIPELINED: [ApiKey; 3] = [ApiKey::Produce, ApiKey::OffsetCommit, ApiKey::Fetch];

/// The requests of one connection that have started, and have no response yet. They all belong to the API of the last request.
pub(super) struct Order {
    /// Each unfinished request holds a receiver.
    unfinished: watch::Sender<()>,
    last: Option<ApiKey>,
}

/// Holds back the later requests of a connection until it is dropped.
pub(super) struct Unfinished {
    _receiver: watch::Receiver<()>,
}

impl Order {
    pub fn new() -> Order {
        Order { unfinished: watch::Sender::new(()), last: None }
    }

    /// Returns whether the request that begins with these bytes could overtake an earlier one.
    pub fn must_wait(&self, frame_start: &[u8]) -> bool {
        let key = api_key(frame_start);
        if key == self.last && key.is_some_and(|key| PIPELINED.contains(&key)) {
            return false;
        }
        // A Produce with acks=0 is finished before its records are readable.
        self.unfinished.receiver_count() > 0 || self.last == Some(ApiKey::Produce)
    }

    /// Waits until all requests that have started are finished.
    pub async fn until_finished(&self) {
        self.unfinished.closed().await;
    }

    pub fn start(&mut self, frame: &[u8]) -> Unfinished {
        self.last = api_key(frame);
        Unfinished { _receiver: self.unfinished.subscribe() }
    }
}

/// Returns the API of a request. `None` for the private API, and for an unknown key.
pub(super) fn api_key(frame_start: &[u8]) -> Option<ApiKey> {
    ApiKey::try_from(i16::from_be_bytes(*frame_start.first_chunk()?)).ok()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::api::HANDLED;

    #[test]
    fn only_requests_of_one_pipelined_api_overlap() {
        let private = 30_000_i16;
        let keys: Vec<i16> = HANDLED.iter().map(|key| *key as i16).chain([private]).collect();
        let mut overlapping = vec![];
        for earlier in &keys {
            let mut order = Order::new();
            let _unfinished = order.start(&earlier.to_be_bytes());
            let later = keys.iter().filter(|later| !order.must_wait(&later.to_be_bytes()));
            overlapping.extend(later.map(|later| (*earlier, *later)));
        }
        assert_eq!(overlapping, [(0, 0), (1, 1), (8, 8)]);
    }

    #[test]
    fn a_request_waits_for_all_earlier_ones() {
        norn_env::testing::run(|| async {
            let [commit, fetch] =
                [ApiKey::OffsetCommit, ApiKey::OffsetFetch].map(|key| (key as i16).to_be_bytes());
            let mut order = Order::new();
            for _ in 0..2 {
                let first = order.start(&commit);
                drop(order.start(&commit));
                assert!(order.must_wait(&fetch) && order.until_finished().now_or_never().is_none());
                drop(first);
                assert!(!order.must_wait(&fetch) && order.until_finished().now_or_never().is_some());
            }
        });
    }
}
