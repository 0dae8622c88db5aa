//! Summarises the results of many seeds, and checks that they did enough to prove anything.

use std::collections::BTreeMap;

use serde::Serialize;

use super::requirements::{self, ACKED_MEDIAN_MIN, FAULTS_MEDIAN_MIN};
use super::tally::{Cost, FaultCount, LivenessCount, Tally, costs};
use crate::probes::RARE_PREFIX;
use crate::report::{Report, Verdict};
use crate::tape::{Class, is_dense};

/// Failures with the same signature.
#[derive(Clone, Debug, Serialize)]
pub struct Group {
    pub verdict: Verdict,
    pub signature: String,
    pub seeds: Vec<u64>,
    /// The first finding in the first of these seeds.
    pub finding: String,
    /// The last line of that seed's run, with the hash that a replay must have.
    pub result: String,
    /// The command that reproduces that seed.
    pub again: String,
}

/// The cost of virtual time in the idle world.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Idle {
    pub virtual_s: f64,
    pub cpu_s: f64,
    pub virtual_per_cpu: f64,
}

/// The number of Raft terms that the clusters used.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct TermsSpent {
    /// By term: the number of clusters that had their first leader in it.
    pub first_leader: BTreeMap<u64, u32>,
    /// The terms of a whole run, in the median cluster and at most.
    pub median: f64,
    pub most: u64,
}

impl TermsSpent {
    fn new(reports: &[Report]) -> Self {
        let terms = || reports.iter().filter_map(|report| report.terms);
        let mut first_leader = BTreeMap::new();
        for terms in terms() {
            *first_leader.entry(terms.first).or_default() += 1;
        }
        let most = terms().map(|terms| terms.last).max().unwrap_or_default();
        Self { first_leader, median: median(terms().map(|terms| terms.last as f64)), most }
    }

    fn print(&self) {
        let Self { first_leader, median, most } = self;
        let firsts: Vec<_> = first_leader.iter().map(|(term, seeds)| format!("{term} in {seeds}")).collect();
        if !firsts.is_empty() {
            println!(
                "Raft terms per run: median {median}, maximum {most}; term of the first leader (term in \
                 number of seeds): {}",
                firsts.join(", ")
            );
        }
    }
}

/// The statistics of a sweep.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Summary {
    pub commit: String,
    pub seeds: usize,
    pub passed: usize,
    /// The number of seeds run twice.
    pub twice: usize,
    /// The number of seeds whose address randomisation could not be disabled.
    pub aslr_forced: usize,
    pub failures: Vec<Group>,
    /// The minimum coverage requirements that the sweep did not meet.
    pub harness: Vec<String>,
    pub acked_median: f64,
    pub fetched_median: f64,
    pub commits_median: f64,
    pub faults_median: f64,
    pub judged_median: f64,
    /// The strictly checked percentage of the chaos phase that 90 % of the seeds reach.
    pub judged_decile: u64,
    pub cpu_median: f64,
    pub terms: TermsSpent,
    pub liveness: LivenessCount,
    pub virtual_s: f64,
    pub cpu_s: f64,
    /// Virtual time per CPU time, over all seeds.
    pub virtual_per_cpu: f64,
    /// Virtual time per CPU time of the median seed.
    pub virtual_per_cpu_median: f64,
    /// The costs by class of worlds.
    pub worlds: BTreeMap<&'static str, Cost>,
    /// The costs of the broad worlds, and those of the dense ones.
    pub kinds: BTreeMap<&'static str, Cost>,
    pub idle: Idle,
    pub wall_s: f64,
    pub faults: BTreeMap<String, FaultCount>,
    pub probes: BTreeMap<String, u64>,
    /// The number of seeds that hit each probe, for probes with at least one hit.
    pub probe_seeds: BTreeMap<String, u64>,
}

impl Summary {
    /// Summarises `reports`. `default_seeds`: the worlds were complete, so the minimum requirements apply. `again`
    /// returns the command that reproduces a failure.
    pub fn new(reports: &[Report], default_seeds: bool, again: impl Fn(&Report) -> String) -> Self {
        let Tally { faults, probes, probe_seeds, .. } = Tally::new(reports.iter());
        let mut groups: BTreeMap<String, Vec<&Report>> = BTreeMap::new();
        for report in reports {
            if report.verdict != Verdict::Pass {
                groups.entry(report.signature()).or_default().push(report);
            }
        }

        let groups = groups.into_iter().filter_map(|(signature, reports)| group(signature, reports, &again));
        let mut failures: Vec<Group> = groups.collect();
        failures.sort_by_key(|group| std::cmp::Reverse(group.seeds.len()));

        // Seeds that ended early do not count for the medians.
        let is_whole = |report: &&Report| report.virtual_s > 0.0 && !cut_short(report.verdict);
        let whole = || reports.iter().filter(is_whole);
        let virtual_s: f64 = reports.iter().map(|report| report.virtual_s).sum();
        let cpu_s: f64 = reports.iter().map(|report| report.cpu_s).sum();
        let mut summary = Self {
            seeds: reports.len(),
            passed: reports.iter().filter(|report| report.verdict == Verdict::Pass).count(),
            aslr_forced: reports.iter().filter(|report| report.aslr).count(),
            failures,
            acked_median: median(whole().map(|report| report.acked_records as f64)),
            fetched_median: median(whole().map(|report| report.fetched_records as f64)),
            commits_median: median(whole().map(|report| report.commits as f64)),
            faults_median: median(whole().map(|report| report.faults.values().sum::<u64>() as f64)),
            judged_median: median(whole().map(|report| report.judged_percent as f64)),
            judged_decile: lowest_decile(whole().map(|report| report.judged_percent).collect()),
            cpu_median: median(whole().map(|report| report.cpu_s)),
            virtual_s,
            cpu_s,
            virtual_per_cpu: virtual_s / cpu_s.max(1e-9),
            virtual_per_cpu_median: median(whole().map(|report| report.virtual_s / report.cpu_s.max(1e-9))),
            worlds: costs(reports, |seed| Class::for_seed(seed).name),
            kinds: costs(reports, |seed| if is_dense(seed) { "dense" } else { "broad" }),
            terms: TermsSpent::new(reports),
            liveness: LivenessCount::new(reports),
            faults,
            probes,
            probe_seeds,
            ..Self::default()
        };
        if default_seeds {
            let is_broad = |report: &&Report| !is_dense(report.seed);
            let whole_broad: Vec<_> = whole().filter(is_broad).collect();
            summary.harness = too_little(Tally::new(reports.iter().filter(is_broad)), &whole_broad);
            let LivenessCount { due, skipped } = summary.liveness;
            if requirements::skips_liveness_too_often(skipped, due) {
                summary.harness.push(format!("{skipped} of {due} seeds skipped their liveness phase"));
            }
        }
        summary
    }

    /// Adds the result of the idle world, which may have failed. `again` is the command that reproduces it.
    pub fn add_idle(&mut self, report: &Report, again: &str) {
        let Report { virtual_s, cpu_s, .. } = *report;
        self.idle = Idle { virtual_s, cpu_s, virtual_per_cpu: virtual_s / cpu_s.max(1e-9) };
        if report.verdict != Verdict::Pass {
            let signature = format!("idle world: {}", report.signature());
            self.failures.extend(group(signature, vec![report], |_| again.to_owned()));
        }
    }

    /// Returns the fault kinds that no seed injected, and the probes that no seed hit. A small sweep passes nevertheless.
    fn unreached(&self) -> Vec<&str> {
        let kinds = self.faults.iter().filter(|(_, count)| count.seeds == 0).map(|(kind, _)| kind);
        let probes = self.probes.iter().filter(|(_, hits)| **hits == 0).map(|(name, _)| name);
        kinds.chain(probes).map(String::as_str).collect()
    }

    /// The verdict on the sweep: that of its most severe failure.
    pub fn verdict(&self) -> Verdict {
        let gravest = self.failures.iter().map(|group| group.verdict).min();
        match gravest {
            Some(verdict) => verdict,
            None if self.harness.is_empty() => Verdict::Pass,
            None => Verdict::Harness,
        }
    }

    /// Prints the summary for people. The last line contains the verdict.
    pub fn print(&self) {
        println!("\n{} seeds, {} passed, {} run twice", self.seeds, self.passed, self.twice);
        if self.aslr_forced > 0 {
            println!("address randomisation could not be switched off in {} runs", self.aslr_forced);
        }

        let Self { acked_median, fetched_median, commits_median, faults_median, .. } = self;
        println!(
            "median seed: {acked_median} records acknowledged, {fetched_median} fetched, {commits_median} offset commits, {faults_median} faults"
        );
        println!(
            "median seed: {} % of the chaos phase checked strictly (`judged`), {:.2} CPU s",
            self.judged_median, self.cpu_median
        );
        println!("90 % of seeds: at least {} % of the chaos phase checked strictly", self.judged_decile);
        let LivenessCount { due, skipped } = self.liveness;
        println!("liveness phase: due in {due} seeds, skipped in {skipped} of them");
        self.terms.print();
        println!(
            "speed under load: {:.0} virtual s in {:.0} CPU s: {:.0} virtual s per CPU s (median seed \
             {:.0})",
            self.virtual_s, self.cpu_s, self.virtual_per_cpu, self.virtual_per_cpu_median
        );
        for (kind, Cost { seeds, cpu_s, .. }) in &self.kinds {
            let each = cpu_s / f64::from(*seeds);
            let percent = 100.0 * cpu_s / self.cpu_s.max(1e-9);
            println!("{kind} worlds: {seeds} seeds, {each:.2} CPU s each, {percent:.0} % of the CPU time");
        }
        println!("by world class:");
        for (kind, Cost { seeds, virtual_s, cpu_s }) in &self.worlds {
            let each = cpu_s / f64::from(*seeds);
            let speed = virtual_s / cpu_s.max(1e-9);
            println!("  {kind}: {seeds} seeds, {each:.2} CPU s each, {speed:.0} virtual s per CPU s");
        }

        let Idle { virtual_s, cpu_s, virtual_per_cpu } = self.idle;
        println!(
            "speed when idle: {virtual_s:.0} virtual s in {cpu_s:.2} CPU s: {virtual_per_cpu:.0} virtual \
             s per CPU s"
        );
        println!("{:.0} s of real time", self.wall_s);
        let faults =
            self.faults.iter().map(|(kind, count)| format!("{kind} {} in {}", count.applied, count.seeds));
        println!("faults (times injected, in how many seeds): {}", faults.collect::<Vec<_>>().join(", "));
        println!("probes:");
        for (name, hits) in &self.probes {
            println!("  {hits:>9}  {name}");
        }

        let rare = self.probe_seeds.iter().filter(|(_, seeds)| **seeds * 100 < self.seeds as u64);
        let rare: Vec<_> = rare.map(|(name, seeds)| format!("{name} ({seeds})")).collect();
        if !rare.is_empty() {
            println!("probes hit in less than 1 % of the seeds: {}", rare.join("; "));
        }

        let unreached = self.unreached();
        if !unreached.is_empty() {
            println!("faults never injected and probes never hit: {}", unreached.join("; "));
        }
        for unmet in &self.harness {
            println!("harness: {unmet}");
        }
        if !self.failures.is_empty() {
            println!("failures:");
        }
        for Group { signature, seeds, finding, result, again, .. } in &self.failures {
            println!("  {} seeds ({}): {signature}", seeds.len(), first_few(seeds));
            println!("    {finding}");
            println!("    {result}");
            println!("    again: {again}");
        }
        println!("sweep verdict={}", self.verdict());
    }
}

/// Returns the minimum requirements that the broad worlds did not meet. The requirements grow with the number of `whole` runs,
/// which did not end early.
fn too_little(mut tally: Tally, whole: &[&Report]) -> Vec<String> {
    let mut missing = vec![];
    let acked: Vec<_> = whole.iter().map(|report| report.acked_records).collect();
    if requirements::is_median_below(&acked, ACKED_MEDIAN_MIN) {
        let acked = median(acked.iter().map(|count| *count as f64));
        missing.push(format!(
            "the median broad seed acknowledged {acked} records, but at least {ACKED_MEDIAN_MIN} are \
             required"
        ));
    }

    let faults: Vec<_> = whole.iter().map(|report| report.faults.values().sum::<u64>()).collect();
    if requirements::is_median_below(&faults, FAULTS_MEDIAN_MIN) {
        let faults = median(faults.iter().map(|count| *count as f64));
        missing.push(format!(
            "the median broad seed had {faults} faults, but at least {FAULTS_MEDIAN_MIN} are required"
        ));
    }

    let seeds = tally.runs;
    for (kind, applied_in) in requirements::lacking_kinds(&tally.faults, whole.len()) {
        missing.push(format!("{kind} was injected in only {applied_in} of {seeds} seeds"));
    }
    for name in requirements::lacking_probes(&tally.probes, whole.len()) {
        missing.push(format!("the probe {name:?} was never hit"));
    }
    tally.probe_seeds.retain(|name, _| !name.starts_with(RARE_PREFIX));
    for (name, met_in) in requirements::scarce_probes(&tally.probe_seeds, whole.len()) {
        missing.push(format!("the probe {name:?} was hit in only {met_in} of {seeds} seeds"));
    }
    missing
}

/// Combines failures with one signature.
fn group(signature: String, mut reports: Vec<&Report>, again: impl Fn(&Report) -> String) -> Option<Group> {
    reports.sort_by_key(|report| report.seed);
    let first = reports.first()?;
    Some(Group {
        verdict: first.verdict,
        signature,
        seeds: reports.iter().map(|report| report.seed).collect(),
        finding: first.first_finding(),
        result: first.line(),
        again: again(first),
    })
}

/// Whether a seed with this verdict ended early.
fn cut_short(verdict: Verdict) -> bool {
    matches!(verdict, Verdict::Hang | Verdict::Crash | Verdict::Harness)
}

fn first_few(seeds: &[u64]) -> String {
    let shown: Vec<String> = seeds.iter().take(5).map(u64::to_string).collect();
    format!("{}{}", shown.join(", "), if seeds.len() > shown.len() { ", …" } else { "" })
}

/// The value that nine in ten reach; 0 without values.
fn lowest_decile(mut values: Vec<u64>) -> u64 {
    values.sort_unstable();
    values.get(values.len() / 10).copied().unwrap_or_default()
}

/// The median; 0 without values.
fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    match values.len() {
        0 => 0.0,
        n if n % 2 == 1 => values[n / 2],
        n => (values[n / 2 - 1] + values[n / 2]) / 2.0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::FaultKind;
    use crate::report::Finding;
    use crate::tape::MIXED_FROM;

    fn again(report: &Report) -> String {
        format!("replay --seed {}", report.seed)
    }

    fn passed(seed: u64, acked: u64) -> Report {
        let mut report = Report::bare(seed, Verdict::Pass, Finding::new("", ""));
        report.findings.clear();
        report.acked_records = acked;
        report.judged_percent = 80;
        report.virtual_s = 80.0;
        report.cpu_s = 0.5;
        report.faults = FaultKind::ALL.iter().map(|kind| (kind.to_string(), 1)).collect();
        report.probes = crate::probes::names().map(|name| (name.to_owned(), 1)).collect();
        report
    }

    #[test]
    fn a_sweep_that_does_too_little_fails_as_harness() {
        let idle: Vec<Report> = (0..100).map(|seed| passed(seed, 10)).collect();
        assert_eq!(Summary::new(&idle, true, again).verdict(), Verdict::Harness);
        assert_eq!(Summary::new(&idle, false, again).verdict(), Verdict::Pass);
        let busy: Vec<Report> = (0..100).map(|seed| passed(seed, 5_000)).collect();
        assert_eq!(Summary::new(&busy, true, again).verdict(), Verdict::Pass);
    }

    #[test]
    fn dense_seeds_have_a_cost_but_neither_fail_nor_meet_a_requirement() {
        let dense = || (MIXED_FROM..).filter(|seed| is_dense(*seed)).take(300);
        let summary = |broad_acked, dense_acked| {
            let broad = (0..100).map(|seed| passed(seed, broad_acked));
            let reports: Vec<_> = broad.chain(dense().map(|seed| passed(seed, dense_acked))).collect();
            Summary::new(&reports, true, again)
        };
        assert_eq!(summary(10, 5_000).verdict(), Verdict::Harness);

        let summary = summary(5_000, 10);
        assert_eq!(summary.verdict(), Verdict::Pass);
        assert_eq!(summary.kinds["broad"], Cost { seeds: 100, virtual_s: 8_000.0, cpu_s: 50.0 });
        assert_eq!(summary.kinds["dense"], Cost { seeds: 300, virtual_s: 24_000.0, cpu_s: 150.0 });
    }

    #[test]
    fn no_sweep_must_meet_a_rare_probe_often() {
        let verdict = |probe: &str| {
            let mut reports = vec![passed(1, 5_000); 6_000];
            reports[0].probes.insert(probe.to_owned(), 1);
            Summary::new(&reports, true, again).verdict()
        };
        assert_eq!(verdict("rare: a race"), Verdict::Pass);
        assert_eq!(verdict("a race"), Verdict::Harness);
    }

    #[test]
    fn a_few_idle_seeds_are_chance() {
        let reports: Vec<_> = (0..20).map(|seed| passed(seed, if seed < 12 { 10 } else { 5_000 })).collect();
        assert_eq!(Summary::new(&reports, true, again).verdict(), Verdict::Pass);
    }

    #[test]
    fn a_kind_that_three_of_seven_hundred_seeds_apply_passes() {
        let mut reports: Vec<Report> = (0..700).map(|seed| passed(seed, 5_000)).collect();
        for report in reports.iter_mut().skip(3) {
            report.faults.remove("disk-restore");
        }
        assert_eq!(Summary::new(&reports, true, again).verdict(), Verdict::Pass);
    }

    #[test]
    fn what_no_seed_reaches_is_named_and_fails_a_large_sweep() {
        let mut report = passed(1, 5_000);
        let probe = crate::probes::KNOWN[0];
        report.faults.remove("bit-flip");
        report.probes.remove(probe);
        let [small, large] =
            [200, 2_000].map(|seeds| Summary::new(&vec![report.clone(); seeds], true, again));
        assert_eq!((small.verdict(), small.unreached()), (Verdict::Pass, vec!["bit-flip", probe]));
        let unmet = format!("the probe {probe:?} was never hit");
        assert_eq!(large.harness, ["bit-flip was injected in only 0 of 2000 seeds", unmet.as_str()]);
    }

    #[test]
    fn only_clusters_count_for_the_terms_spent() {
        let terms = [None, Some((2, 2)), Some((2, 9)), Some((3, 5))];
        let reports = terms.map(|terms| Report {
            terms: terms.map(|(first, last)| crate::report::Terms { first, last }),
            ..passed(1, 5_000)
        });
        let TermsSpent { first_leader, median, most } = TermsSpent::new(&reports);
        assert_eq!(
            (first_leader.into_iter().collect::<Vec<_>>(), median, most),
            (vec![(2, 2), (3, 1)], 5.0, 9)
        );
    }

    #[test]
    fn an_idle_world_is_timed_and_checked() {
        let mut idle = passed(1, 0);
        let mut summary = Summary::new(&[], false, again);
        summary.add_idle(&idle, "run --idle");
        assert_eq!(summary.idle, Idle { virtual_s: 80.0, cpu_s: 0.5, virtual_per_cpu: 160.0 });
        assert_eq!(summary.verdict(), Verdict::Pass);
        idle.verdict = Verdict::Liveness;
        summary.add_idle(&idle, "run --idle");
        assert_eq!(summary.verdict(), Verdict::Liveness);
    }

    #[test]
    fn failures_are_grouped_and_the_most_severe_is_the_verdict() {
        let mut reports: Vec<Report> = (0..10).map(|seed| passed(seed, 5_000)).collect();
        for (seed, verdict) in [(10, Verdict::Liveness), (11, Verdict::Correctness), (12, Verdict::Liveness)]
        {
            reports.push(Report::bare(seed, verdict, Finding::new("x", format!("at {seed}"))));
        }
        let summary = Summary::new(&reports, true, again);
        assert_eq!(summary.failures.len(), 2);
        assert_eq!(summary.failures[0].seeds, [10, 12]);
        assert_eq!(summary.failures[0].finding, "x: at 10");
        assert_eq!(summary.failures[0].again, "replay --seed 10");
        assert_eq!(summary.verdict(), Verdict::Correctness);
    }
}
