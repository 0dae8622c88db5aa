//! Removes parts of a tape. The rest does not change: faults keep their times, clients their numbers.

use std::collections::BTreeSet;

use super::operations;
use crate::faults::{Fault, FaultKind};
use crate::tape::Tape;

/// The tried durations from the last fault to the end of chaos, in milliseconds.
const QUIET_MS: [u64; 4] = [1_000, 3_000, 10_000, 25_000];

/// The parts of a tape whose items can be removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum Part {
    /// All faults of one kind.
    #[strum(to_string = "fault kinds")]
    Kinds,
    Faults,
    #[strum(to_string = "mirror source faults")]
    SourceFaults,
    Clients,
    Topics,
    /// The items are slices of each client's time.
    #[strum(to_string = "slices of operations")]
    Operations,
}

impl Part {
    pub const ALL: [Self; 4] = [Self::Faults, Self::Clients, Self::Topics, Self::Operations];
    /// The parts that are removed first, in this order. Single faults come last, since each takes a run.
    pub const COARSE: [Self; 5] =
        [Self::Clients, Self::Kinds, Self::Topics, Self::SourceFaults, Self::Faults];

    /// The number of items of this part.
    pub fn count(self, tape: &Tape) -> usize {
        match self {
            Self::Kinds => kinds(tape).len(),
            Self::Faults => tape.faults.len(),
            Self::SourceFaults => tape.mirror.as_ref().map_or(0, |mirror| mirror.faults.len()),
            Self::Clients => tape.clients.clients.len(),
            Self::Topics => tape.clients.topics.len(),
            Self::Operations => operations::active(tape).len(),
        }
    }

    /// The tape with only these items of this part.
    pub fn keep(self, tape: &Tape, kept: &[usize]) -> Tape {
        let mut left = tape.clone();
        match self {
            Self::Kinds => {
                let kinds = kinds(tape);
                left.faults.retain(|timed| kept.iter().any(|index| kinds[*index] == timed.fault.kind()));
            }
            Self::Faults => {
                left.faults = kept.iter().filter_map(|index| tape.faults.get(*index)).cloned().collect();
            }
            Self::SourceFaults => {
                if let Some(mirror) = &mut left.mirror {
                    mirror.faults =
                        kept.iter().filter_map(|index| mirror.faults.get(*index)).cloned().collect();
                }
            }
            Self::Clients => left.clients = tape.clients.with_clients(kept),
            Self::Topics => left.clients = tape.clients.with_topics(kept),
            Self::Operations => operations::keep(&mut left, kept),
        }
        untarget_faults(&mut left);
        left
    }
}

fn kinds(tape: &Tape) -> Vec<FaultKind> {
    let kinds: BTreeSet<_> = tape.faults.iter().map(|timed| timed.fault.kind()).collect();
    kinds.into_iter().collect()
}

/// Removes faults whose targets have been removed.
fn untarget_faults(tape: &mut Tape) {
    let clients: BTreeSet<usize> = tape.clients.clients.iter().map(|client| client.number).collect();
    let topics: BTreeSet<String> = tape.planned_topics().map(|topic| topic.name).collect();
    let whole = tape.clone();
    tape.faults.retain(|timed| {
        let topic = match &timed.fault {
            Fault::LogStall { log, .. } => log.rsplit_once('-').map(|(topic, _)| topic),
            Fault::Reassign { topic, .. } => Some(topic.as_str()),
            _ => None,
        };
        // Internal topics do not belong to the plan.
        let topic = topic.filter(|topic| !topic.starts_with("__"));
        timed.fault.client().is_none_or(|client| clients.contains(&client))
            && whole.missing_partition(timed).is_none()
            && topic.is_none_or(|topic| topics.contains(topic))
    });
}

/// The tape with less time after its last fault, or after a later finding at the virtual time `found_ms`; shortest first.
pub fn shortened(tape: &Tape, found_ms: u64) -> Vec<Tape> {
    let phases = &tape.world.phases;
    let found = found_ms.saturating_sub(phases.chaos().start);
    let last_fault = tape.faults.last().map_or(0, |timed| timed.at_ms);
    let last = if found < phases.chaos_ms { found.max(last_fault) } else { last_fault };
    let with_end = |end| {
        let mut tape = tape.clone();
        if let Some(mirror) = &mut tape.mirror {
            mirror.faults.retain(|timed| timed.at_ms < end);
        }
        tape.world.phases.chaos_ms = end;
        tape
    };

    QUIET_MS.iter().map(|quiet| last + quiet).filter(|end| *end < phases.chaos_ms).map(with_end).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reduced_tapes_are_valid() {
        for seed in 0..100 {
            let tape = Tape::draw(seed);
            for part in Part::ALL.into_iter().chain([Part::Kinds, Part::SourceFaults]) {
                let count = part.count(&tape);
                for kept in [vec![], (0..count).step_by(2).collect::<Vec<_>>()] {
                    let left = part.keep(&tape, &kept);
                    assert_eq!(part.count(&left), kept.len());
                    assert_eq!(left.contradictions(), [""; 0], "seed {seed}, {kept:?} of {part}");
                }
            }
            let found_ms = tape.world.phases.chaos().start + 4_000;
            for cut in shortened(&tape, found_ms) {
                assert_eq!(cut.contradictions(), [""; 0]);
                assert_eq!(cut.faults, tape.faults);
                assert!((5_000..tape.world.phases.chaos_ms).contains(&cut.world.phases.chaos_ms));
            }
        }
    }

    #[test]
    fn remaining_faults_do_not_change() {
        let tape = Tape::draw(1);
        let left = Part::Faults.keep(&tape, &[1, 3]);
        assert_eq!(left.faults, [tape.faults[1].clone(), tape.faults[3].clone()]);
        assert_eq!(left.clients, tape.clients);
    }
}
