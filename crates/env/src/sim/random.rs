//! Independent streams of random numbers, derived from the seed by name.
//!
//! Removing one fault from a run must not shift the others, so that each subsystem draws from its own stream. madsim
//! draws the order of tasks from its own generator.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::trace::Trace;
use crate::seeded::{Stream, derive, mix};
use crate::sync::Mutex;

/// The streams of one world, by name: `network`, `disk`, `faults`, `workload`, `buggify`, `node`.
pub struct RandomStreams {
    seed: u64,
    trace: Arc<Trace>,
    streams: Mutex<BTreeMap<String, Stream>>,
}

impl RandomStreams {
    pub(crate) fn new(seed: u64, trace: Arc<Trace>) -> Self {
        Self { seed, trace, streams: Mutex::default() }
    }

    /// The stream of that name; the same one each time.
    pub fn stream(&self, name: &str) -> Stream {
        let mut streams = self.streams.lock();
        if let Some(stream) = streams.get(name) {
            return stream.clone();
        }
        let stream = Stream::in_trace(self.seed, name, self.trace.clone());
        streams.insert(name.to_owned(), stream.clone());
        stream
    }

    /// Reseeds every stream, so that this run diverges from other runs with the same history.
    pub fn reseed(&self, salt: u64) {
        for (name, stream) in &*self.streams.lock() {
            stream.reseed(derive(mix(self.seed) ^ mix(salt.wrapping_add(1)), name));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reseeded_stream_leaves_its_old_path() {
        let streams = RandomStreams::new(1, Arc::new(Trace::detached()));
        let other = RandomStreams::new(1, Arc::new(Trace::detached()));
        let a = streams.stream("disk");
        let b = other.stream("disk");
        assert_eq!(a.u64(), b.u64());
        streams.reseed(9);
        assert_ne!(a.u64(), b.u64());
    }
}
