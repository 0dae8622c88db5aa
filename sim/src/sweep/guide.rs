//! Chooses the runs of a guided sweep from the probes that its earlier runs hit. This module performs no I/O.
//!
//! A probe that few runs hit marks code that the sweep has hardly tested. The guide forks passed runs just before such a probe,
//! and gives new seeds more faults under a lighter load. It knows nothing of mutants.
//!
//! The choice of runs depends on the order in which earlier runs end, but each run is reproducible from its
//! seed and fork. No fork runs twice to compare traces, and only the plain seeds count towards the sweep's
//! requirements.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use norn_env::sim::Stream;

use crate::faults::FaultKind;
use crate::probes;
use crate::report::{Report, RunId, Verdict};
use crate::tape::{Aim, Fork, More, Reseed, Tape, World, focus};

/// The ways to choose a run.
#[derive(Clone, Copy, PartialEq)]
enum Way {
    /// The next seed, so that every world stays possible.
    Plain,
    /// The next seed, with a focus.
    Focused,
    /// The next seed, with more faults of a few kinds.
    Dense,
    /// A passed seed with other random choices from just before a rare probe.
    Reseeded,
    /// A fork at a probe, with faults aimed at that probe.
    Aimed,
}

/// The guide takes these in turn.
const WAYS: [Way; 16] = {
    use Way::{Aimed, Dense, Focused, Plain, Reseeded};
    [
        Plain, Focused, Dense, Focused, Dense, Focused, Aimed, Focused, Plain, Focused, Dense, Focused,
        Dense, Focused, Reseeded, Dense,
    ]
};
/// The share of the focused and dense runs with a light load. Requests make up much of a run's cost, and few of them change what a
/// fault does.
const LIGHT: f64 = 0.85;
/// The latest seeds that the guide can fork, which bounds the cost of a choice.
const PARENTS_MAX: usize = 500;
/// The number of draws for the kinds of faults of a run. A kind may come up twice.
const KINDS_DRAWN: usize = 5;

/// A seed that has passed.
struct Parent {
    seed: u64,
    /// The cost of the run. Unlike CPU time, it is the same on all machines.
    events: u64,
    moments: BTreeMap<String, u64>,
}

/// The source of runs for a guided sweep.
pub struct Guide {
    parents: VecDeque<Parent>,
    turns: usize,
    rng: Stream,
}

impl Guide {
    /// A guide that has seen no run yet. `seed` determines its random choices.
    pub fn new(seed: u64) -> Self {
        Self { parents: VecDeque::new(), turns: 0, rng: Stream::detached(seed, "guide") }
    }

    /// Takes note of a run. Only a seed that has passed is forked: the fork of a failure would fail again.
    pub fn learn(&mut self, report: &Report) {
        if report.verdict != Verdict::Pass || report.fork.is_some() {
            return;
        }
        let mut moments = report.moments.clone();
        moments.retain(|probe, _| probes::names().any(|name| name == probe));
        self.parents.push_back(Parent { seed: report.seed, events: report.events, moments });
        if self.parents.len() > PARENTS_MAX {
            self.parents.pop_front();
        }
    }

    /// The next run; `None` once it needs one of `seeds` and there is none.
    pub fn next(&mut self, seeds: &mut impl Iterator<Item = u64>) -> Option<RunId> {
        let way = WAYS[self.turns % WAYS.len()];
        self.turns += 1;
        let guided = match way {
            Way::Plain => None,
            Way::Focused => Some(self.with_more(seeds.next()?, Self::focused)),
            Way::Dense => Some(self.with_more(seeds.next()?, Self::dense)),
            Way::Reseeded | Way::Aimed => self.before_probe(way == Way::Aimed),
        };
        guided.or_else(|| seeds.next().map(RunId::from))
    }

    /// A fork of this seed at its start, with the faults that `choose` finds for its world.
    fn with_more(&self, seed: u64, choose: fn(&Self, &World) -> More) -> RunId {
        let more = More { is_light: self.rng.chance(LIGHT), ..choose(self, &Tape::draw(seed).world) };
        RunId { seed, fork: Some(Fork { reseed: Reseed { at_ms: 0, salt: 0 }, aim: Some(Aim::More(more)) }) }
    }

    fn focused(&self, world: &World) -> More {
        let foci: Vec<_> = focus::ALL.iter().filter(|focus| focus.suits(world)).collect();
        let focus = if foci.is_empty() { None } else { Some(self.rng.pick(&foci).name) };
        More { focus, ..More::default() }
    }

    fn dense(&self, world: &World) -> More {
        let permitted: Vec<_> = FaultKind::ALL.iter().copied().filter(|kind| world.permits(*kind)).collect();
        let kinds: BTreeSet<_> = (0..KINDS_DRAWN).map(|_| *self.rng.pick(&permitted)).collect();
        More { kinds: kinds.into_iter().collect::<Vec<_>>(), ..More::default() }
    }

    /// A fork before a probe that is drawn by its rarity, of the cheaper of two seeds that met it during chaos.
    fn before_probe(&self, is_aimed: bool) -> Option<RunId> {
        let mut seeds: BTreeMap<&String, f64> = BTreeMap::new();
        for probe in self.parents.iter().flat_map(|parent| parent.moments.keys()) {
            *seeds.entry(probe).or_default() += 1.0;
        }
        let weights: Vec<_> = seeds.into_iter().map(|(probe, seeds)| (probe, 1.0 / seeds)).collect();
        let probe = self.draw(&weights)?;
        let parents: Vec<_> =
            self.parents.iter().filter(|parent| parent.moments.contains_key(probe)).collect();
        let parent = (0..2).map(|_| *self.rng.pick(&parents)).min_by_key(|parent| parent.events)?;
        let reseed = Reseed { at_ms: parent.moments[probe], salt: self.rng.below(1 << 20) };
        let aim = is_aimed.then(|| Aim::Probe(probe.clone()));
        Some(RunId { seed: parent.seed, fork: Some(Fork { reseed, aim }) })
    }

    /// One of the items, each with a probability in proportion to its weight.
    fn draw<T: Copy>(&self, weights: &[(T, f64)]) -> Option<T> {
        let mut left = self.rng.unit() * weights.iter().map(|(_, weight)| weight).sum::<f64>();
        let drawn = weights.iter().find(|(_, weight)| {
            left -= weight;
            left < 0.0
        });
        drawn.or(weights.last()).map(|(item, _)| *item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Finding;

    const COMMON: &str = "broker started";
    const RARE: &str = "snapshot is lost";

    /// The next 800 runs of a guide that has seen 200 seeds, of which some have met a rare probe.
    fn runs_after(is_rare: impl Fn(u64) -> bool, verdict_of_rare: Verdict) -> Vec<RunId> {
        let mut guide = Guide::new(1);
        for seed in 1..201 {
            let verdict = if is_rare(seed) { verdict_of_rare } else { Verdict::Pass };
            let mut report = Report::bare(seed, verdict, Finding::new("", ""));
            let probes = [COMMON].into_iter().chain(is_rare(seed).then_some(RARE));
            report.probes = probes.map(|name| (name.to_owned(), 9_000)).collect();
            report.moments = report.probes.clone();
            guide.learn(&report);
        }
        let mut seeds = 1_000..;
        (0..800).filter_map(|_| guide.next(&mut seeds)).collect()
    }

    /// The seeds that get more faults, each with these.
    fn added(runs: Vec<RunId>) -> Vec<(u64, More)> {
        let of = |run: RunId| match run.fork?.aim? {
            Aim::More(more) => Some((run.seed, more)),
            Aim::Probe(_) => None,
        };
        runs.into_iter().filter_map(of).collect()
    }

    #[test]
    fn each_seed_runs_once_with_faults_that_its_world_permits() {
        let runs = runs_after(|_| false, Verdict::Pass);
        assert!(runs.iter().map(|run| run.seed).filter(|seed| *seed >= 1_000).eq(1_000..1_700));
        let added = added(runs);
        assert_eq!(added.len(), 600);
        assert!((480..540).contains(&added.iter().filter(|(_, more)| more.is_light).count()));
        for (seed, more) in added {
            let mut tape = Tape::draw(seed);
            let More { focus, kinds, .. } = more.clone();
            let has_focus = focus.and_then(focus::named).is_some_and(|focus| focus.suits(&tape.world));
            assert_eq!(has_focus, kinds.is_empty(), "{seed}: {focus:?}, {kinds:?}");
            assert!(kinds.iter().all(|kind| tape.world.permits(*kind)), "{seed}: {kinds:?}");
            Fork { reseed: Reseed { at_ms: 0, salt: 0 }, aim: Some(Aim::More(more)) }.apply(&mut tape);
            assert_eq!(tape.contradictions(), [""; 0], "{seed}: {focus:?}, {kinds:?}");
        }
    }

    #[test]
    fn most_forks_of_passed_seeds_begin_at_the_rare_probe() {
        let runs = runs_after(|seed| seed == 7, Verdict::Pass);
        let of_passed = runs.iter().filter(|run| run.seed < 1_000);
        let forks: Vec<_> = of_passed.filter_map(|run| Some((run.seed, run.fork.as_ref()?))).collect();
        assert_eq!(forks.len(), 100);
        assert!(forks.iter().all(|(_, fork)| fork.reseed.at_ms == 9_000));
        let aim = Some(Aim::Probe(RARE.to_owned()));
        assert!(forks.iter().filter(|(seed, fork)| *seed == 7 && fork.aim == aim).count() > 45);
        assert!(runs_after(|seed| seed == 7, Verdict::Liveness).iter().all(|run| run.seed != 7));
    }

    #[test]
    fn a_guide_begins_with_a_plain_seed_and_ends_with_the_last_seed() {
        let mut guide = Guide::new(1);
        let mut seeds = 5..25;
        let runs: Vec<_> = std::iter::from_fn(|| guide.next(&mut seeds)).collect();
        assert_eq!(runs[0], 5.into());
        assert!(runs.iter().map(|run| run.seed).eq(5..25));
    }
}
