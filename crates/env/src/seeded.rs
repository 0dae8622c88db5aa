//! Deterministic random streams, derived from a seed and a name, in both builds. The simulator and its clients use them; the
//! broker uses [`crate::rand`].
//!
//! The mapping of the generator's output to ranges is written here, and not taken from `rand`. A seed must draw the same values in
//! every build, and `rand` may change its sampling in a new version. That would invalidate each recorded seed and regression tape.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};

use crate::sync::Mutex;

#[cfg(madsim)]
use crate::sim::trace::{Event, Trace};

/// The finaliser of SplitMix64: a bijection on 64 bits that spreads every bit.
pub(crate) fn mix(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// Hashes a name into the seed. Stable across builds and machines.
pub(crate) fn derive(seed: u64, name: &str) -> u64 {
    name.bytes().fold(mix(seed ^ 0x6e6f_726e), |h, b| mix(h.rotate_left(8) ^ u64::from(b)))
}

/// One stream. Clones share its state; unless it is detached, every draw is folded into the trace hash.
#[derive(Clone)]
pub struct Stream(Arc<Inner>);

struct Inner {
    id: u64,
    state: Mutex<Xoshiro256PlusPlus>,
    #[cfg(madsim)]
    trace: Option<Arc<Trace>>,
}

impl Inner {
    fn new(seed: u64, name: &str) -> Self {
        Self {
            id: derive(0, name),
            state: Mutex::new(Xoshiro256PlusPlus::seed_from_u64(derive(seed, name))),
            #[cfg(madsim)]
            trace: None,
        }
    }
}

impl Stream {
    /// Creates a stream that belongs to no simulation, for tests and for generating scenarios (tapes).
    pub fn detached(seed: u64, name: &str) -> Self {
        Self(Arc::new(Inner::new(seed, name)))
    }

    /// Creates a stream with its own seed. In simulation its draws are events of the current world.
    pub fn traced(seed: u64, name: &str) -> Self {
        #[cfg(madsim)]
        return Self::in_trace(seed, name, crate::sim::world().trace().clone());
        #[cfg(not(madsim))]
        Self::detached(seed, name)
    }

    #[cfg(madsim)]
    pub(crate) fn in_trace(seed: u64, name: &str, trace: Arc<Trace>) -> Self {
        Self(Arc::new(Inner { trace: Some(trace), ..Inner::new(seed, name) }))
    }

    /// The number that identifies the stream in the trace.
    pub fn id(&self) -> u64 {
        self.0.id
    }

    /// 64 random bits.
    pub fn u64(&self) -> u64 {
        let value = self.0.state.lock().next_u64();
        #[cfg(madsim)]
        if let Some(trace) = &self.0.trace {
            trace.fold(Event::Draw { stream: self.0.id, value });
        }
        value
    }

    /// A number below `n`, which must not be 0.
    pub fn below(&self, n: u64) -> u64 {
        assert!(n > 0, "the upper bound must not be 0");
        ((u128::from(self.u64()) * u128::from(n)) >> 64) as u64
    }

    /// A number in `range`; its start if the range is empty.
    pub fn range(&self, range: Range<u64>) -> u64 {
        match range.end.saturating_sub(range.start) {
            0 => range.start,
            n => range.start + self.below(n),
        }
    }

    /// One of `items`, which must not be empty.
    pub fn pick<'a, T>(&self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len() as u64) as usize]
    }

    /// A uniform number in 0..1.
    pub fn unit(&self) -> f64 {
        (self.u64() >> 11) as f64 / (1u64 << 53) as f64
    }

    /// True with `probability`. Draws nothing if that is 0 or less.
    pub fn chance(&self, probability: f64) -> bool {
        probability > 0.0 && self.unit() < probability
    }

    /// A duration in `range`; its start if the range is empty.
    pub fn duration(&self, range: Range<Duration>) -> Duration {
        Duration::from_nanos(self.range(range.start.as_nanos() as u64..range.end.as_nanos() as u64))
    }

    /// Fills `buf` with random bytes.
    pub fn fill(&self, buf: &mut [u8]) {
        for chunk in buf.chunks_mut(8) {
            chunk.copy_from_slice(&self.u64().to_le_bytes()[..chunk.len()]);
        }
    }

    #[cfg(madsim)]
    pub(crate) fn reseed(&self, seed: u64) {
        *self.0.state.lock() = Xoshiro256PlusPlus::seed_from_u64(seed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_of_different_names_or_seeds_differ_and_repeat() {
        let draw = |seed, name| {
            let s = Stream::detached(seed, name);
            (0..4).map(|_| s.u64()).collect::<Vec<_>>()
        };
        assert_eq!(draw(1, "disk"), draw(1, "disk"));
        assert_ne!(draw(1, "disk"), draw(1, "network"));
        assert_ne!(draw(1, "disk"), draw(2, "disk"));
    }

    /// Recorded seeds and regression tapes depend on this sequence.
    #[test]
    fn the_sequence_of_a_stream_never_changes() {
        let stream = Stream::detached(1, "disk");
        for expected in
            [0xaf07_b0ba_f1e1_00de, 0xe881_5889_b5c6_f0d6, 0xdec8_85fd_919f_2919, 0x44fb_c9c2_7cd4_f041]
        {
            assert_eq!(stream.u64(), expected);
        }
    }

    #[test]
    fn draws_stay_in_their_range() {
        let s = Stream::detached(7, "x");
        for n in 1..200 {
            assert!(s.below(n) < n);
            assert!((5..5 + n).contains(&s.range(5..5 + n)));
            assert!((0.0..1.0).contains(&s.unit()));
        }
        assert_eq!(s.range(3..3), 3);
        assert!(!s.chance(0.0));
        assert!(s.chance(1.0));
        let mut bytes = [0; 13];
        s.fill(&mut bytes);
        assert_ne!(bytes, [0; 13]);
    }
}
