//! Chooses the runs of a guided sweep from the probes that its earlier runs have met. Pure.
//!
//! A probe that few runs meet marks code that the sweep has hardly tested. The guide prefers seeds whose worlds resemble those that met
//! rare probes at low cost, and it forks passed runs just before such a probe. It knows nothing of mutants.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use norn_env::sim::Stream;

use crate::probes;
use crate::report::{Report, RunId, Verdict};
use crate::tape::{broker_count, Fork, Reseed, Tape};

/// The ways to choose a run.
#[derive(Clone, Copy)]
enum Way {
    /// The next seed, so that every world stays possible.
    Next,
    /// The most promising of the next few seeds.
    Chosen,
    /// Other random choices from just before a rare probe.
    Reseeded,
    /// The same, with faults aimed at that probe.
    Aimed,
}

/// The guide takes these in turn.
const WAYS: [Way; 8] =
    [Way::Next, Way::Chosen, Way::Aimed, Way::Chosen, Way::Next, Way::Reseeded, Way::Chosen, Way::Aimed];
/// The passed seeds that the guide needs before it chooses.
const LEARNED_MIN: usize = 24;
/// The latest seeds that it remembers, which bounds the cost of a choice.
const LEARNED_MAX: usize = 500;
/// The seeds of one choice. With many more, all chosen worlds would be alike.
const CANDIDATES: usize = 5;
/// A feature counts as if so many more seeds had it and were average, so that a few lucky seeds decide nothing.
const PRIOR_SEEDS: f64 = 8.0;

/// A seed that has passed.
struct Learned {
    seed: u64,
    features: BTreeSet<String>,
    /// The cost of the run. Unlike CPU time, it is the same on all machines.
    events: u64,
    probes: Vec<String>,
    moments: BTreeMap<String, u64>,
}

/// The source of runs for a guided sweep.
pub struct Guide {
    /// The number of runs that have met each probe, forks included. So a probe stops being rare once it is tested.
    met: BTreeMap<String, u64>,
    learned: VecDeque<Learned>,
    turns: usize,
    rng: Stream,
}

impl Guide {
    /// A guide that knows nothing yet. `seed` determines its random choices.
    pub fn new(seed: u64) -> Self {
        Self {
            met: BTreeMap::new(),
            learned: VecDeque::new(),
            turns: 0,
            rng: Stream::detached(seed, "guide"),
        }
    }

    /// Takes note of a run. Only a seed that has passed is imitated or forked: the fork of a failure would fail again.
    pub fn learn(&mut self, report: &Report) {
        report.probes.keys().for_each(|probe| *self.met.entry(probe.clone()).or_default() += 1);
        if report.verdict != Verdict::Pass || report.fork.is_some() || report.probes.is_empty() {
            return;
        }
        let mut moments = report.moments.clone();
        moments.retain(|probe, _| probes::names().any(|name| name == probe));
        self.learned.push_back(Learned {
            seed: report.seed,
            features: features(&Tape::draw(report.seed)),
            events: report.events.max(1),
            probes: report.probes.keys().cloned().collect(),
            moments,
        });
        if self.learned.len() > LEARNED_MAX {
            self.learned.pop_front();
        }
    }

    /// The next run; `None` once it needs one of `seeds` and there is none.
    pub fn next(&mut self, seeds: &mut impl Iterator<Item = u64>) -> Option<RunId> {
        self.turns += 1;
        let way = if self.learned.len() < LEARNED_MIN { Way::Next } else { WAYS[self.turns % WAYS.len()] };
        let guided = match way {
            Way::Next => None,
            Way::Chosen => self.choose(seeds.by_ref().take(CANDIDATES).collect()).map(RunId::from),
            Way::Reseeded => self.fork(false),
            Way::Aimed => self.fork(true),
        };
        guided.or_else(|| seeds.next().map(RunId::from))
    }

    /// The seed with the best features. The first candidate decides between a single broker and a cluster, since clusters meet more
    /// probes and would always win.
    fn choose(&self, candidates: Vec<u64>) -> Option<u64> {
        let is_single = broker_count(*candidates.first()?) == 1;
        let is_alike = |seed: u64| (broker_count(seed) == 1) == is_single;
        let yields = Vec::from_iter(self.learned.iter().filter(|run| is_alike(run.seed)).map(|run| {
            let rarity: f64 = run.probes.iter().map(|probe| self.rarity(probe)).sum();
            (&run.features, (rarity / run.events as f64).ln())
        }));
        let mean = yields.iter().map(|(_, value)| value).sum::<f64>() / yields.len().max(1) as f64;
        let advantage = |feature: &String| {
            let having = yields.iter().filter(|(features, _)| features.contains(feature));
            let (sum, count) =
                having.fold((0.0, 0.0), |(sum, count), (_, value)| (sum + value - mean, count + 1.0));
            sum / (count + PRIOR_SEEDS)
        };
        let score = |seed| features(&Tape::draw(seed)).iter().map(&advantage).sum::<f64>();
        let scored = candidates.into_iter().filter(|seed| is_alike(*seed)).map(|seed| (score(seed), seed));
        scored.max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, seed)| seed)
    }

    /// A fork before a probe that is drawn by its rarity, of any seed that met it during chaos.
    fn fork(&self, is_aimed: bool) -> Option<RunId> {
        let known: BTreeSet<&String> = self.learned.iter().flat_map(|run| run.moments.keys()).collect();
        let mut left = self.rng.unit() * known.iter().map(|probe| self.rarity(probe)).sum::<f64>();
        let probe = known.into_iter().find(|probe| {
            left -= self.rarity(probe);
            left < 0.0
        })?;
        let runs = Vec::from_iter(self.learned.iter().filter(|run| run.moments.contains_key(probe)));
        let run = self.rng.pick(&runs);
        let reseed = Reseed { at_ms: run.moments[probe], salt: self.rng.below(1 << 20) };
        Some(RunId { seed: run.seed, fork: Some(Fork { reseed, aim: is_aimed.then(|| probe.clone()) }) })
    }

    fn rarity(&self, probe: &str) -> f64 {
        1.0 / self.met.get(probe).copied().unwrap_or(1) as f64
    }
}

/// What can be said of a world without running it.
fn features(Tape { focus, world, faults, clients, .. }: &Tape) -> BTreeSet<String> {
    let mut all = BTreeSet::from([
        format!("brokers {}", world.brokers.len()),
        format!("focus {focus:?}"),
        format!("buggify {}", world.buggify),
        format!("idle partitions {}", clients.idle_partitions > 0),
    ]);
    all.extend(
        [8, 16, 32, 64, 128]
            .iter()
            .filter(|count| faults.len() >= **count)
            .map(|count| format!("{count} faults")),
    );
    all.extend(faults.iter().map(|timed| format!("fault {}", timed.fault.kind())));
    all.extend(world.brokers[0].config.keys().map(|name| format!("broker {name}")));
    all.extend(
        clients.topics.iter().flat_map(|topic| topic.configs.keys()).map(|name| format!("topic {name}")),
    );
    all.extend(
        clients.clients.iter().map(|client| format!("role {:?}", std::mem::discriminant(&client.role))),
    );
    all.extend(clients.scenarios.iter().map(|scenario| format!("scenario {scenario:?}")));
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Finding;

    const COMMON: &str = "broker started";
    const RARE: &str = "snapshot is lost";

    /// A guide that has seen 200 seeds, of which some have met a rare probe, and its next 400 runs.
    fn runs_after(is_rare: impl Fn(u64) -> bool, verdict_of_rare: Verdict) -> Vec<RunId> {
        let mut guide = Guide::new(1);
        for seed in 1..201 {
            let verdict = if is_rare(seed) { verdict_of_rare } else { Verdict::Pass };
            let mut report = Report::bare(seed, verdict, Finding::new("", ""));
            report.probes = [COMMON]
                .into_iter()
                .chain(is_rare(seed).then_some(RARE))
                .map(|name| (name.to_owned(), 9_000))
                .collect();
            report.moments = report.probes.clone();
            guide.learn(&report);
        }
        let mut seeds = 1_000..;
        (0..400).filter_map(|_| guide.next(&mut seeds)).collect()
    }

    #[test]
    fn worlds_like_those_with_a_rare_probe_are_preferred() {
        let is_rare = |seed| !Tape::draw(seed).world.buggify;
        let share =
            |seeds: Vec<u64>| seeds.iter().filter(|seed| is_rare(**seed)).count() as f64 / seeds.len() as f64;
        let guided = runs_after(is_rare, Verdict::Pass).into_iter().filter(|run| run.fork.is_none());
        assert!(share(guided.map(|run| run.seed).collect()) > 1.25 * share((1_000..1_500).collect()));
    }

    #[test]
    fn most_forks_begin_at_the_rare_probe_of_a_passed_seed() {
        let runs = runs_after(|seed| seed == 7, Verdict::Pass);
        let forks = Vec::from_iter(runs.iter().filter_map(|run| Some((run.seed, run.fork.as_ref()?))));
        assert_eq!(forks.len(), 150);
        assert!(forks.iter().all(|(_, fork)| fork.reseed.at_ms == 9_000));
        assert!(
            forks.iter().filter(|(seed, fork)| *seed == 7 && fork.aim.as_deref() == Some(RARE)).count() > 90
        );
        assert!(runs_after(|seed| seed == 7, Verdict::Liveness).iter().all(|run| run.seed != 7));
    }

    #[test]
    fn a_guide_begins_with_plain_seeds_and_ends_with_them() {
        let (mut guide, mut seeds) = (Guide::new(1), 5..8);
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| guide.next(&mut seeds))), [5, 6, 7].map(RunId::from));
    }
}
