//! Tracks recent client rejections. A limit is a health issue only while clients are hitting it.

use std::collections::BTreeMap;

use norn_core::metadata::Image;
use norn_env::clock::{self, Duration, Instant};
use norn_env::sync::Mutex;

/// How long health shows a rejection. Clients try again sooner, so a lasting cause shows without gaps.
const SHOWN_FOR: Duration = Duration::from_secs(10);

/// The kind of rejection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Rejected {
    /// A connection that exceeded a configured limit.
    Connection,
    /// A connection that could not be accepted. The problem ends when another connection is accepted.
    Accept,
    /// A request that would add to the state of a coordinator, for which the node has no memory.
    CoordinatorState,
    /// A batch of a new producer, for whose state the node has no memory.
    ProducerState,
    /// A share-partition beyond the broker's limit.
    SharePartition,
    /// A topic that could not be created on demand with this number of active brokers. The problem ends when another broker is
    /// active.
    Topic { brokers: usize },
}

impl Rejected {
    pub fn topic(image: &Image) -> Rejected {
        Rejected::Topic { brokers: image.brokers().filter(|broker| broker.is_active()).count() }
    }
}

/// The last rejection of each kind. Never locked across an await.
#[derive(Debug, Default)]
pub struct Rejections(Mutex<BTreeMap<Rejected, (Instant, String)>>);

impl Rejections {
    /// Records a rejection. `text` is a line for the operator, with advice.
    pub fn note(&self, kind: Rejected, text: String) {
        self.0.lock().insert(kind, (clock::now(), text));
    }

    pub fn end(&self, kind: Rejected) {
        self.0.lock().remove(&kind);
    }

    pub fn recent(&self, image: &Image) -> Vec<String> {
        let all = self.0.lock();
        let last = [Rejected::Connection, Rejected::Accept, Rejected::topic(image)]
            .into_iter()
            .chain([Rejected::CoordinatorState, Rejected::ProducerState, Rejected::SharePartition])
            .filter_map(|kind| all.get(&kind));
        last.filter(|(at, _)| clock::now() < *at + SHOWN_FOR).map(|(_, text)| text.clone()).collect()
    }
}
