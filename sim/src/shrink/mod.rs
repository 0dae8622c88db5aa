//! Minimises the tape of a failure: removes faults, clients, topics and operations, and simplifies the rest, as long as it fails in the
//! same way.
//!
//! Large parts are removed first, because each later run is cheaper without them:
//!
//! 1. The final experiments, and all faults after the last one that is needed.
//! 2. Two thirds of the faults, in one or a few large steps, which `suspects` guesses.
//! 3. TLS, logins and brokers.
//! 4. Clients, whole kinds of faults, topics, and then single faults.
//! 5. Partitions, unusual settings and operations.
//!
//! Each run ends at its first finding. If the failure is not the first finding in time, all runs go through
//! all phases instead.

pub mod ddmin;
mod operations;
mod reduction;
mod search;
mod simplification;
mod suspects;
mod symptom;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;

use self::reduction::Part;
use self::search::Search;
pub use self::symptom::Symptom;
use crate::cli::Which;
use crate::report::{Report, Verdict};
use crate::sweep::child::Job;
use crate::sweep::{interrupt, jobs};
use crate::tape::Tape;

/// Selects a failing scenario, and limits the effort to minimise it.
#[derive(Debug, Args)]
pub struct ShrinkArgs {
    #[command(flatten)]
    which: Which,
    /// The file for the minimised tape; by default shrunk-SEED.json. It is rewritten whenever a smaller tape is found.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Number of parallel processes; by default the number of cores.
    #[arg(long)]
    jobs: Option<usize>,
    /// Stop after this many minutes. Ctrl-C stops at once. The smallest tape so far is kept; pass it to --tape to continue.
    #[arg(long)]
    minutes: Option<u64>,
    /// Accept any failure of the same check. By default the message must stay the same, apart from its numbers and names.
    #[arg(long)]
    any_message: bool,
    /// The limit on a run's real time, in seconds.
    #[arg(long, default_value_t = 120)]
    wall_limit: u64,
    /// Report a hang if virtual time does not advance for this many seconds of real time.
    #[arg(long, default_value_t = 10)]
    stall_limit: u64,
}

/// Reduces the tape, writes it, and prints the removed and the remaining parts.
pub fn run(args: &ShrinkArgs) -> Result<Verdict> {
    let tape = args.which.tape()?;
    let job = Job::own(tape.seed, args.wall_limit, args.stall_limit)?;
    let out = args.out.clone().unwrap_or_else(|| format!("shrunk-{}.json", tape.seed).into());
    interrupt::watch();
    let limit = args.minutes.map(|minutes| Duration::from_secs(minutes * 60));
    let mut search = Search::new(job, jobs(args.jobs), limit, out)?;
    let first = search.run(&tape);
    let Some(symptom) = Symptom::from_report(&first, !args.any_message) else {
        let why = first.findings.first().map_or("", |finding| finding.detail.as_str());
        bail!("there is nothing to shrink: {} {why}", first.line());
    };
    println!("{}", finding(&first, &symptom));
    search.ends_early = true;

    let early = search.run(&tape);
    if symptom.shows_in(&early) {
        println!(
            "each run stops at its first finding: this run stops at {:.0} s instead of {:.0} s",
            early.virtual_s, first.virtual_s
        );
    } else {
        println!("each run executes all phases, because a different finding occurs before this one");
        search.ends_early = false;
    }

    let small = search.shrink(tape.clone(), &symptom, first.findings[0].at_ms.unwrap_or(u64::MAX))?;
    // After Ctrl-C no tape is run.
    let last = if interrupt::requested() { first } else { search.run(&small) };
    summarise(&tape, &small, &search, &symptom, &last);
    Ok(Verdict::Pass)
}

/// The finding that the symptom describes.
fn finding(report: &Report, symptom: &Symptom) -> String {
    let found = report.findings.iter().find(|finding| symptom.describes(finding));
    found.map(ToString::to_string).unwrap_or_default()
}

fn summarise(before: &Tape, small: &Tape, search: &Search, symptom: &Symptom, last: &Report) {
    let ended = if search.is_over() { ", stopped before the search finished" } else { "" };
    println!("\n{} runs in {:.0} s{ended}", search.runs(), search.elapsed_s());
    for part in Part::ALL {
        println!("  {part:<20} {:>4} of {:<4} left", part.count(small), part.count(before));
    }

    let chaos_s = |tape: &Tape| tape.world.phases.chaos_ms as f64 / 1e3;
    println!("  {:<20} {:.1} s of {:.1} s", "chaos", chaos_s(small), chaos_s(before));
    println!("removed: {}", removed(before, small));
    if !search.simplified.is_empty() {
        println!("it still fails after these simplifications: {}", search.simplified.join(", "));
    }
    println!("left:");
    for timed in &small.faults {
        let at_ms = small.world.phases.chaos().start + timed.at_ms;
        println!("  fault at {:.3} s: {}", at_ms as f64 / 1e3, timed.fault);
    }
    for timed in small.mirror.iter().flat_map(|mirror| &mirror.faults) {
        let at_ms = small.world.phases.chaos().start + timed.at_ms;
        println!("  fault at {:.3} s: {}", at_ms as f64 / 1e3, timed.fault.at_source());
    }
    for client in &small.clients.clients {
        println!("  client {}: {:?}{}", client.number, client.role, operations::idle_times(client));
    }
    for topic in small.clients.topics.iter().chain(small.mirrored_topics()) {
        println!("  topic {}: {} partitions {:?}", topic.name, topic.partitions, topic.configs);
    }
    println!("{}", finding(last, symptom));
    println!("the tape: {}\nagain: {}", search.out.display(), search.again(small, symptom.verdict));
}

/// The removed parts, by kind.
fn removed(before: &Tape, small: &Tape) -> String {
    let mut kinds: BTreeMap<String, usize> = BTreeMap::new();
    for timed in
        before.faults.iter().filter(|timed| small.faults.iter().all(|kept| kept.fault != timed.fault))
    {
        *kinds.entry(timed.fault.kind().to_string()).or_default() += 1;
    }

    let mut all: Vec<String> = kinds.into_iter().map(|(kind, count)| format!("{count} {kind}")).collect();
    let kept = |number| small.clients.clients.iter().any(|client| client.number == number);
    let clients = before.clients.clients.iter().map(|client| client.number).filter(|number| !kept(*number));
    all.extend(clients.map(|number| format!("client {number}")));
    let topics = before
        .clients
        .topics
        .iter()
        .filter(|topic| small.clients.topics.iter().all(|kept| kept.name != topic.name));
    all.extend(topics.map(|topic| format!("topic {}", topic.name)));
    if all.is_empty() { "nothing".to_owned() } else { all.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_parts_are_listed() {
        let tape = Tape::draw(1);
        assert_eq!(removed(&tape, &tape), "nothing");
        let small = Part::Clients.keep(&Part::Faults.keep(&tape, &[]), &[0]);
        let output = removed(&tape, &small);
        assert!(output.contains(tape.faults[0].fault.kind().name()), "{output}");
        assert!(output.contains("client 1") && !output.contains("client 0"), "{output}");
    }
}
