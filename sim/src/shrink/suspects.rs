//! Guesses which few faults cause a failure.
//!
//! Removing a fault changes the schedule from its time on, and most failures occur in only some schedules. Delta debugging then
//! needs luck at each of its many steps. A guess instead removes many faults at once, and has its own schedule.

use anyhow::Result;
use norn_env::sim::Stream;

use super::reduction::Part;
use crate::tape::{Reseed, Tape};

/// The guesses of one round. A failure that shows in one of 40 schedules is then nearly always found again.
const GUESSES: u64 = 160;
/// The number of first guesses that all aim at the final number of faults.
const BOLD_GUESSES: u64 = 10;
/// The time from the start of the faults to the first one of a guess that is moved forward.
const LEAD_MS: u64 = 1_000;
/// The time after the last fault of such a guess. It lets the brokers' timeouts notice that fault.
const TAIL_MS: u64 = 6_000;

/// Returns the first of the tapes that shows the symptom. It also gets the number of faults that are left, to show the progress.
type FirstFailing<'a> = &'a dyn Fn(&[Tape], usize) -> Result<Option<Tape>>;

/// Finds the last fault that the symptom needs, by bisection. Up to the first removed fault a run keeps its schedule.
pub fn without_late_faults(mut best: Tape, found_ms: u64, first_failing: FirstFailing<'_>) -> Result<Tape> {
    let found_ms = found_ms.saturating_sub(best.world.phases.chaos().start);
    let before_finding = best.faults.partition_point(|timed| timed.at_ms <= found_ms);
    let mut likely = [0, before_finding].into_iter();
    let mut fewest = 0;
    while fewest < best.faults.len() {
        let open = fewest..best.faults.len();
        let count = likely.find(|count| open.contains(count)).unwrap_or(open.start.midpoint(open.end));
        let mut tape = best.clone();
        tape.faults.truncate(count);
        match first_failing(&[tape], open.end)? {
            Some(found) => best = found,
            None => fewest = count + 1,
        }
    }
    Ok(best)
}

/// Looks for `count` faults that show the symptom in some schedule. A larger guess that does is the start of the next round.
pub fn isolate(mut best: Tape, count: usize, first_failing: FirstFailing<'_>) -> Result<Tape> {
    while best.faults.len() > count {
        let guesses: Vec<_> = (0..GUESSES).map(|number| guess(&best, count, number)).collect();
        let Some(found) = first_failing(&guesses, best.faults.len())? else { break };
        best = without_late_faults(found, u64::MAX, first_failing)?;
    }
    Ok(best)
}

/// The guess with this `number`, for a tape with more than `count` faults whose last one is needed.
fn guess(tape: &Tape, count: usize, number: u64) -> Tape {
    let rng = Stream::detached(number, "shrink/guess");
    // An aggressive guess seldom keeps all of three or four faults that are needed together.
    let is_bold = number < BOLD_GUESSES || number.is_multiple_of(3);
    let count = if is_bold { count } else { count.max(tape.faults.len() * 2 / 3) };
    let mut guess = Part::Faults.keep(tape, &suspects(tape, count, number, &rng));
    // A short run is cheap, but its logs may be too short for the failure.
    if is_bold && number.is_multiple_of(2) {
        move_forward(&mut guess);
    }
    // The startup stays the same, and so do the leaders that the faults hit.
    let at_ms = tape.world.phases.chaos().start;
    guess.reseeds.retain(|reseed| reseed.at_ms < at_ms);
    guess.reseeds.push(Reseed { at_ms, salt: number });
    guess
}

/// The indexes of the kept faults, in order.
fn suspects(tape: &Tape, count: usize, number: u64, rng: &Stream) -> Vec<usize> {
    let mut ranked: Vec<usize> = (0..tape.faults.len()).rev().collect();
    let kind = |index: usize| tape.faults[index].fault.kind();
    if let Some((last, earlier)) = ranked.split_first_mut() {
        match number % 5 {
            // The last steps of a sequence.
            0 => {}
            // Several faults of the same kind as the last one.
            1 => earlier.sort_by_key(|index| kind(*index) != kind(*last)),
            // An early fault may have left damage that the last one exposes.
            2 => earlier.sort_by_cached_key(|index| rng.below(100 * (3 + *last - *index) as u64)),
            // Whole kinds, because in another schedule a different fault of that kind may hit the right node.
            _ => earlier.sort_by_cached_key(|index| Stream::detached(number, kind(*index).name()).u64()),
        }
    }
    ranked.truncate(count);
    ranked.sort_unstable();
    ranked
}

/// Removes the quiet periods before the first fault and after the last. A tape with a mirror is unchanged, because the mirror has
/// its own times.
fn move_forward(tape: &mut Tape) {
    if tape.mirror.is_some() {
        return;
    }
    let saved_ms = tape.faults.first().map_or(0, |first| first.at_ms.saturating_sub(LEAD_MS));
    for timed in &mut tape.faults {
        timed.at_ms -= saved_ms;
    }
    let last_ms = tape.faults.last().map_or(0, |last| last.at_ms);
    let phases = &mut tape.world.phases;
    phases.chaos_ms = phases.chaos_ms.saturating_sub(saved_ms).min(last_ms + TAIL_MS);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn tapes() -> impl Iterator<Item = Tape> {
        (0..).map(Tape::draw).filter(|tape| (6..15).contains(&tape.faults.len())).take(20)
    }

    #[test]
    fn a_guess_is_a_valid_tape_with_the_last_fault_and_its_own_schedule() {
        for tape in tapes() {
            for number in 0..30 {
                let guess = guess(&tape, 2, number);
                assert_eq!(guess.contradictions(), [""; 0]);
                assert!([2, tape.faults.len() * 2 / 3].contains(&guess.faults.len()));
                assert_eq!(guess.faults.last().unwrap().fault, tape.faults.last().unwrap().fault);
                assert_eq!(guess.reseeds.last().unwrap().salt, number);
            }
        }
    }

    /// Stands for the runs of a failure that needs this number of faults.
    fn needing(count: usize) -> impl Fn(&[Tape], usize) -> Result<Option<Tape>> {
        move |tapes, _| Ok(tapes.iter().find(|tape| tape.faults.len() >= count).cloned())
    }

    #[test]
    fn the_faults_after_the_last_needed_one_are_removed() {
        let tape = tapes().next().unwrap();
        for needed in 0..=tape.faults.len() {
            let left = without_late_faults(tape.clone(), 0, &needing(needed)).unwrap();
            assert_eq!(left.faults, tape.faults[..needed]);
        }
    }

    #[test]
    fn isolation_keeps_the_smallest_tape_that_has_failed() {
        let tape = tapes().next().unwrap();
        for needed in [1, 2, 3, tape.faults.len()] {
            assert_eq!(isolate(tape.clone(), 2, &needing(needed)).unwrap().faults.len(), needed);
        }
    }

    #[test]
    fn isolation_takes_several_rounds_if_only_cautious_guesses_fail() {
        let cautious = |tapes: &[Tape], left: usize| -> Result<Option<Tape>> {
            let is_bisection = tapes.len() == 1;
            if is_bisection {
                return Ok(None);
            }
            needing(left * 2 / 3)(tapes, left)
        };
        assert_eq!(isolate(tapes().next().unwrap(), 2, &cautious).unwrap().faults.len(), 2);
    }

    #[test]
    fn each_fault_is_suspected_at_some_time() {
        for tape in tapes() {
            let of_guess = |number| suspects(&tape, 4, number, &Stream::detached(number, "test"));
            let suspected: BTreeSet<_> = (0..300).flat_map(of_guess).collect();
            assert_eq!(suspected.len(), tape.faults.len());
        }
    }
}
