//! The trace hash: all events of a world, in order, in one number.
//!
//! Two runs of one seed must end with the same hash. The hash is stored every [`CHAIN_EVERY`] events. So two runs
//! that differ can be compared to find the first span that differs, which [`capture`] then records event by event.

use std::ops::Range;
use std::sync::OnceLock;
use std::time::Duration;

use madsim::time::TimeHandle;

use super::activity::Activity;
use super::recording::Recorded;
use super::world::world;
use crate::seeded::mix;
use crate::sync::Mutex;

/// Number of events between two stored hashes.
pub const CHAIN_EVERY: u64 = 4096;

/// An event of the trace. Nodes are keys, see [`super::node`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A supervised task was polled.
    Poll { node: u64, task: u64 },
    /// A sleep ended.
    Timer { node: u64 },
    /// Bytes reached the receiver's kernel. `digest` is the hash of their content.
    Chunk { src: u64, dst: u64, conn: u64, len: u64, digest: u64 },
    /// A disk changed. `what` hashes the operation and its path, `digest` the content.
    Disk { node: u64, what: u64, pos: u64, len: u64, digest: u64 },
    /// A stream, given by the hash of its name, has drawn a random number.
    Draw { stream: u64, value: u64 },
}

impl Event {
    /// Folds the event into the hash. The first word gives the number of the following ones.
    fn fold_into(&self, state: &mut HashState) {
        let mut fold = |words: &[u64]| {
            for word in words {
                state.fold(*word);
            }
        };
        match *self {
            Self::Poll { node, task } => fold(&[1, node, task]),
            Self::Timer { node } => fold(&[2, node]),
            Self::Chunk { src, dst, conn, len, digest } => fold(&[3, src, dst, conn, len, digest]),
            Self::Disk { node, what, pos, len, digest } => fold(&[4, node, what, pos, len, digest]),
            Self::Draw { stream, value } => fold(&[5, stream, value]),
        }
    }
}

/// The hash of a trace and the number of events in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceHash {
    pub hash: u64,
    pub events: u64,
}

/// The state of the hash: two 64-bit lanes. Each step is a bijection of the state, and for one state an injection of
/// the word. So a different word always gives a different state, which later equal events cannot make equal again.
#[derive(Clone, Copy)]
struct HashState(u64, u64);

impl HashState {
    const START: Self = Self(0x243f_6a88_85a3_08d3, 0x1319_8a2e_0370_7344);

    fn fold(&mut self, word: u64) {
        self.0 = mix(self.0.rotate_left(17) ^ word);
        self.1 = (self.1.rotate_left(29) ^ self.0).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn value(self) -> u64 {
        mix(self.0 ^ self.1.rotate_left(32))
    }
}

/// The bytes hashed per step. Each 8-byte word has its own hash chain, since a CPU computes several chains in parallel.
const BLOCK: usize = 32;
/// Content must be at least this long to be hashed in blocks.
const BLOCKS_FROM: usize = 128;

/// Hashes content.
pub fn digest(bytes: &[u8]) -> u64 {
    let mut state = HashState::START;
    let (blocks, rest) = if bytes.len() < BLOCKS_FROM {
        bytes.split_at(0)
    } else {
        bytes.split_at(bytes.len() / BLOCK * BLOCK)
    };
    if !blocks.is_empty() {
        let mut apart = [HashState::START; BLOCK / 8];
        for block in blocks.as_chunks::<BLOCK>().0 {
            for (state, bytes) in apart.iter_mut().zip(block.as_chunks().0) {
                state.fold(u64::from_le_bytes(*bytes));
            }
        }
        for HashState(a, b) in apart {
            state.fold(a);
            state.fold(b);
        }
    }

    let (words, remainder) = rest.as_chunks();
    for bytes in words {
        state.fold(u64::from_le_bytes(*bytes));
    }

    let mut last = [0; 8];
    last[..remainder.len()].copy_from_slice(remainder);
    state.fold(u64::from_le_bytes(last));
    state.fold(bytes.len() as u64);
    state.value()
}

struct State {
    state: HashState,
    events: u64,
    chain: Vec<u64>,
    captured_range: Range<u64>,
    captured: Vec<(u64, Duration, Event)>,
    activity: Activity,
}

/// The trace of one world.
pub struct Trace {
    time: Option<TimeHandle>,
    state: Mutex<State>,
    /// The recorded events; unset unless a recording was requested.
    recorded: OnceLock<Mutex<Vec<(Duration, Recorded)>>>,
}

impl Trace {
    pub(crate) fn new(time: TimeHandle) -> Self {
        Self { time: Some(time), ..Self::detached() }
    }

    /// A trace without a clock.
    pub(crate) fn detached() -> Self {
        let state = State {
            state: HashState::START,
            events: 0,
            chain: vec![],
            captured_range: 0..0,
            captured: vec![],
            activity: Activity::default(),
        };
        Self { time: None, state: Mutex::new(state), recorded: OnceLock::new() }
    }

    /// The virtual time.
    pub(crate) fn now(&self) -> Duration {
        self.time.as_ref().map_or(Duration::ZERO, TimeHandle::elapsed)
    }

    /// Folds an event that happens now.
    pub fn fold(&self, event: Event) {
        self.fold_at(self.now(), event);
    }

    /// Adds an observation that does not influence the hash, if the run is recorded.
    pub(crate) fn record(&self, observe: impl FnOnce() -> Recorded) {
        if let Some(recorded) = self.recorded.get() {
            recorded.lock().push((self.now(), observe()));
        }
    }

    /// Begins to record.
    pub(crate) fn start_recording(&self) {
        self.recorded.get_or_init(Mutex::default);
    }

    /// Returns and removes what was recorded since [`Options::record`](super::Options::record) was set, in order.
    pub fn take_recorded(&self) -> Vec<(Duration, Recorded)> {
        let recorded = self.recorded.get().map(|recorded| recorded.lock());
        recorded.map(|mut recorded| std::mem::take(&mut *recorded)).unwrap_or_default()
    }

    /// Folds an event at `at`, the current time.
    pub(crate) fn fold_at(&self, at: Duration, event: Event) {
        let mut state = self.state.lock();
        state.state.fold(at.as_nanos() as u64);
        event.fold_into(&mut state.state);
        state.activity.count(&event);
        if state.captured_range.contains(&state.events) {
            let index = state.events;
            state.captured.push((index, at, event));
        }
        state.events += 1;
        if state.events.is_multiple_of(CHAIN_EVERY) {
            let value = state.state.value();
            state.chain.push(value);
        }
    }

    pub(crate) fn with_activity<T>(&self, access: impl FnOnce(&mut Activity) -> T) -> T {
        access(&mut self.state.lock().activity)
    }

    /// The hash so far.
    pub fn hash(&self) -> TraceHash {
        let state = self.state.lock();
        TraceHash { hash: state.state.value(), events: state.events }
    }
}

/// The hash of the current world so far and the number of its events.
pub fn finish() -> (u64, u64) {
    let hash = world().trace().hash();
    (hash.hash, hash.events)
}

/// The hash after each [`CHAIN_EVERY`] events.
pub fn chain() -> Vec<u64> {
    world().trace().state.lock().chain.clone()
}

/// Records the events with these indexes, for [`captured`].
pub fn capture(events: Range<u64>) {
    world().trace().state.lock().captured_range = events;
}

/// Returns the recorded events, with their indexes and virtual times.
pub fn captured() -> Vec<(u64, Duration, Event)> {
    std::mem::take(&mut world().trace().state.lock().captured)
}

/// Folds the poll of a task.
pub fn fold_poll(node: u64, task: u64) {
    world().trace().fold(Event::Poll { node, task });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(events: &[Event]) -> u64 {
        let trace = Trace::detached();
        for e in events {
            trace.fold(e.clone());
        }
        trace.hash().hash
    }

    fn one_of_each() -> Vec<Event> {
        vec![
            Event::Poll { node: 1, task: 2 },
            Event::Timer { node: 3 },
            Event::Chunk { src: 1, dst: 2, conn: 3, len: 4, digest: digest(b"abcd") },
            Event::Disk { node: 1, what: 2, pos: 3, len: 4, digest: digest(b"abcd") },
            Event::Draw { stream: 1, value: 2 },
        ]
    }

    #[test]
    fn one_flipped_bit_of_any_event_changes_the_hash() {
        let trace = one_of_each();
        let before = hash(&trace);
        let flips: [fn(&mut Event, u64); 5] = [
            |e, bit| {
                if let Event::Poll { task, .. } = e {
                    *task ^= bit
                }
            },
            |e, bit| {
                if let Event::Timer { node } = e {
                    *node ^= bit
                }
            },
            |e, bit| {
                if let Event::Chunk { digest, .. } = e {
                    *digest ^= bit
                }
            },
            |e, bit| {
                if let Event::Disk { pos, .. } = e {
                    *pos ^= bit
                }
            },
            |e, bit| {
                if let Event::Draw { value, .. } = e {
                    *value ^= bit
                }
            },
        ];
        for (i, flip) in flips.into_iter().enumerate() {
            for bit in 0..64 {
                let mut changed = trace.clone();
                flip(&mut changed[i], 1 << bit);
                assert_ne!(changed, trace);
                assert_ne!(hash(&changed), before, "event {i}, bit {bit}");
            }
        }
    }

    #[test]
    fn one_flipped_bit_of_the_time_of_any_event_changes_the_hash() {
        let hash = |times: &[u64]| {
            let trace = Trace::detached();
            let events = one_of_each().into_iter().zip(times);
            for (event, at) in events {
                trace.fold_at(Duration::from_nanos(*at), event);
            }
            trace.hash().hash
        };
        let times = [10, 20, 30, 40, 50];
        for i in 0..times.len() {
            for bit in 0..64 {
                let mut changed = times;
                changed[i] ^= 1 << bit;
                assert_ne!(hash(&changed), hash(&times), "event {i}, bit {bit}");
            }
        }
    }

    #[test]
    fn one_flipped_bit_of_content_changes_its_digest() {
        for len in [45, BLOCKS_FROM + 45] {
            let content: Vec<u8> = (0..len as u8).collect();
            for i in 0..content.len() * 8 {
                let mut changed = content.clone();
                changed[i / 8] ^= 1 << (i % 8);
                assert_ne!(digest(&changed), digest(&content), "bit {i}");
            }
        }
        assert_ne!(digest(b""), digest(b"\0"));
        assert_ne!(digest(b"\0\0\0\0\0\0\0\0"), digest(b"\0\0\0\0\0\0\0"));
    }

    #[test]
    fn order_and_number_of_events_count() {
        let mut trace = one_of_each();
        let before = hash(&trace);
        trace.swap(0, 1);
        assert_ne!(hash(&trace), before);
        trace.swap(0, 1);
        trace.pop();
        assert_ne!(hash(&trace), before);
    }

    #[test]
    fn the_chain_keeps_a_value_per_span() {
        let trace = Trace::detached();
        for value in 0..CHAIN_EVERY * 2 + 1 {
            trace.fold(Event::Draw { stream: 0, value });
        }
        let state = trace.state.lock();
        assert_eq!(state.chain.len(), 2);
        assert_ne!(state.chain[0], state.chain[1]);
    }
}
