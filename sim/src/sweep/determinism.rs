//! Checks determinism: one seed must produce the same trace in two processes, with and without address randomisation.
//!
//! These details of std reach the trace. A release of Rust that changes one of them changes the hashes, and
//! each build then still replays its own seeds.
//!
//! - The layout of `HashMap`: raft-rs sends to its peers, and lists its voters, in the order of hash tables
//!   with a fixed hash function.
//! - SipHash 1-3 in `RandomState`: it seeds the generator from which tokio's `watch` takes the order of
//!   wake-ups.
//! - The order of equal keys in `BinaryHeap`: madsim fires timers with equal deadlines in that order.
//! - The growth of `Vec`: the spare capacity of a buffer limits a socket read.
//! - The sizes of types: memory budgets count some structs with `size_of`.
//! - The text of errors: some responses contain the message of an error of std or libc.
//!
//! Simulation binaries replace libc's `syscall`, because raft-rs would otherwise use real randomness for its
//! election timeouts. In a simulation, `task::cores` is always two and `memory::limit` is `None`.

use super::child::Job;
use super::first_difference::FirstDifference;
use crate::report::{Finding, Report, Verdict};

/// Runs the seed in both ways. The intermediate hashes locate the first event that differs.
pub fn run(job: &Job) -> Report {
    let job = job.clone().arg("--chain");
    let mut first = job.run_confirmed();
    let second = Job { aslr: true, ..job.clone() }.run_confirmed();
    let mut report = match compare(&first, &second) {
        Compared::Same => first,
        Compared::SecondHung => second,
        Compared::NotRandomised => {
            let detail = "address randomisation was off in both runs, so their identical traces do not prove \
                 determinism";
            first.verdict = Verdict::Harness;
            first.findings.insert(0, Finding::new("harness", detail));
            first
        }
        Compared::Different => {
            let finding = Finding::new("nondeterminism", difference(&job, &first, &second));
            first.verdict = Verdict::Nondeterminism;
            first.findings.insert(0, finding);
            first
        }
    };
    report.chain.clear();
    report
}

/// The result of comparing two runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Compared {
    /// The traces agree, or the first run failed and the other one hung: real time ends a hang, so its trace has no definite
    /// length.
    Same,
    Different,
    /// The first run passed.
    SecondHung,
    /// The second run passed, without random addresses.
    NotRandomised,
}

fn compare(first: &Report, second: &Report) -> Compared {
    let same = first.verdict == second.verdict && first.hash == second.hash && first.events == second.events;
    match (first.verdict, second.verdict) {
        (Verdict::Pass, Verdict::Hang) => Compared::SecondHung,
        (Verdict::Hang, _) | (_, Verdict::Hang) => Compared::Same,
        _ if !same => Compared::Different,
        (Verdict::Pass, _) if !second.aslr => Compared::NotRandomised,
        _ => Compared::Same,
    }
}

fn difference(job: &Job, first: &Report, second: &Report) -> String {
    let said = format!("{}\n{}", first.line(), second.line());
    let found = FirstDifference::find([job, &Job { aslr: true, ..job.clone() }], [first, second]);
    let [a, b] = found.differing().map(|event| event.map_or("(none)", String::as_str));
    format!(
        "two runs of the seed differ after event {}; the first differing event when both were \
         repeated:\nwithout address randomisation: {a}\nwith address randomisation: {b}\n{said}",
        found.from
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(verdict: Verdict, hash: &str, aslr: bool) -> Report {
        let bare = Report::bare(1, verdict, Finding::new("x", "y"));
        Report { hash: hash.to_owned(), aslr, ..bare }
    }

    #[test]
    fn a_hang_in_either_run_counts() {
        let passed = || report(Verdict::Pass, "a", true);
        let hung = || report(Verdict::Hang, "none", false);
        assert_eq!(compare(&passed(), &hung()), Compared::SecondHung);
        // The result is the first run's report.
        assert_eq!(compare(&hung(), &passed()), Compared::Same);
        // The first run's finding is more useful than the other one's hang.
        let failed = report(Verdict::Correctness, "a", false);
        assert_eq!(compare(&failed, &hung()), Compared::Same);
    }

    #[test]
    fn equal_traces_prove_determinism_only_with_random_addresses() {
        let fixed = |hash| report(Verdict::Pass, hash, false);
        assert_eq!(compare(&fixed("a"), &report(Verdict::Pass, "a", true)), Compared::Same);
        assert_eq!(compare(&fixed("a"), &report(Verdict::Pass, "b", true)), Compared::Different);
        assert_eq!(compare(&fixed("a"), &fixed("a")), Compared::NotRandomised);
    }
}
