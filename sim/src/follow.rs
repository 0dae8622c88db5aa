//! `norn-sim trace --follow`: lists what all nodes do with one record, request, group or metadata entry.

use std::collections::BTreeSet;
use std::str::FromStr;

use anyhow::Result;
use clap::Args;
use norn_clients::workload::names;
use tracing::Level;

use crate::cli::{STALL_LIMIT_S, Which, stall_limit};
use crate::faults::FaultKind;
use crate::replay::history::RecordPosition;
use crate::report::Verdict;
use crate::run::logs::LogLine;
use crate::run::{RunOptions, run};

/// Selects a scenario, and what to follow in it.
#[derive(Debug, Args)]
pub struct TraceArgs {
    #[command(flatten)]
    which: Which,
    /// What to follow: record:TOPIC/PARTITION/OFFSET, request:CLIENT/SECONDS (the request that this client number has in flight
    /// at that virtual time), group:NAME, or metadata:INDEX (an entry of the metadata log).
    #[arg(long, value_name = "THING")]
    follow: Thing,
}

/// An item that `trace` can follow.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Thing {
    Record(RecordPosition),
    Request { client: u32, at_us: u64 },
    Group(String),
    Metadata(i64),
}

impl FromStr for Thing {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || {
            "expected record:TOPIC/PARTITION/OFFSET, request:CLIENT/SECONDS, group:NAME or metadata:INDEX"
                .to_owned()
        };
        let (kind, name) = text.split_once(':').ok_or_else(wrong)?;
        match kind {
            "record" => {
                let [topic, partition, offset] = name.split('/').collect::<Vec<_>>()[..] else {
                    return Err(wrong());
                };
                let (partition, offset) =
                    partition.parse().ok().zip(offset.parse().ok()).ok_or_else(wrong)?;
                Ok(Thing::Record(RecordPosition { topic: topic.to_owned(), partition, offset }))
            }
            "request" => {
                let (client, at_s) = name.split_once('/').ok_or_else(wrong)?;
                let client = client.trim_prefix("client-");
                let (client, at_s) = client.parse().ok().zip(at_s.parse::<f64>().ok()).ok_or_else(wrong)?;
                Ok(Thing::Request { client, at_us: (at_s * 1e6).round() as u64 })
            }
            "group" => Ok(Thing::Group(name.to_owned())),
            "metadata" => name.parse().map(Thing::Metadata).map_err(|_| wrong()),
            _ => Err(wrong()),
        }
    }
}

/// Runs the world and prints the list.
pub fn trace(args: &TraceArgs) -> Result<Verdict> {
    let history = match &args.follow {
        Thing::Record(position) => Some(position.clone()),
        Thing::Request { .. } | Thing::Group(_) | Thing::Metadata(_) => None,
    };
    let stall_limit = stall_limit(STALL_LIMIT_S);
    let report =
        run(args.which.tape()?, RunOptions { stall_limit, records: true, history, ..RunOptions::default() });
    let timeline = report.timeline.as_deref();
    let log = timeline.map(|timeline| timeline.log.as_slice()).unwrap_or_default();
    let mut lines = [broker_lines(&args.follow, log), report.history.clone()].concat();
    if let Thing::Request { client, at_us } = args.follow {
        lines =
            timeline.and_then(|timeline| timeline.request(&names::node(client), at_us)).unwrap_or_default();
    }
    if lines.is_empty() {
        println!("nothing in this run matches --follow; `norn-sim report` shows all events of the run");
    }

    // Each begins with its time, aligned to the right. Clients' lines come after the brokers' of the same time.
    lines.sort_by(|a, b| a.split('s').next().cmp(&b.split('s').next()));
    for line in &lines {
        println!("{line}");
    }
    println!("{}", report.line());
    Ok(report.verdict)
}

/// Returns the brokers' log lines about the followed item, and the lines about process exits. Empty if no line is about the item.
fn broker_lines(thing: &Thing, log: &[(String, LogLine)]) -> Vec<String> {
    let mut follower = Follower { thing: thing.clone(), seen: BTreeSet::new() };
    let mut has_it = false;
    let listed = log.iter().filter(|(_, line)| {
        let concerns = follower.concerns(line);
        has_it |= concerns;
        concerns || ends_a_process(line)
    });
    let text =
        |(node, line): &(String, LogLine)| format!("{:11.6}s {node}: {}", line.at.as_secs_f64(), line.text());
    let lines = listed.map(text).collect();
    if has_it { lines } else { vec![] }
}

struct Follower {
    thing: Thing,
    /// The messages that each node has already logged on reaching the item. Repeats add no information.
    seen: BTreeSet<(u64, String)>,
}

impl Follower {
    /// Whether a line is about the thing.
    fn concerns(&mut self, line: &LogLine) -> bool {
        match self.thing.clone() {
            Thing::Record(RecordPosition { topic, partition, offset }) => {
                line.field("log") == Some(&format!("{topic}-{partition}"))
                    && self.concerns_record(line, offset)
            }
            // The timeline finds its lines, by their times.
            Thing::Request { .. } => false,
            Thing::Group(name) => line.field("group") == Some(&name),
            Thing::Metadata(index) => ["commit", "applied"].iter().any(|field| {
                number(line, field).is_some_and(|at| at >= index)
                    && self.seen.insert((line.node, (*field).to_owned()))
            }),
        }
    }

    /// Whether a line about the record's partition concerns the record at `offset`.
    fn concerns_record(&mut self, line: &LogLine, offset: i64) -> bool {
        if line.level <= Level::INFO {
            return true;
        }
        match line.message.as_str() {
            "partition state changed" | "leader epoch started" => true,
            "records appended" => {
                let first = number(line, "first");
                let end = number(line, "end");
                first.is_some_and(|first| first <= offset) && end.is_some_and(|end| offset < end)
            }
            "log truncated" => {
                let is_lost = number(line, "to").is_some_and(|end| end <= offset);
                if is_lost {
                    self.seen.retain(|(node, _)| *node != line.node);
                }
                is_lost
            }
            message => {
                let reached = ["flushed", "high_watermark"].iter().filter_map(|field| number(line, field));
                reached.max().is_some_and(|end| end > offset)
                    && self.seen.insert((line.node, message.to_owned()))
            }
        }
    }
}

/// Returns whether a line announces a fault after which a broker must recover its state.
fn ends_a_process(line: &LogLine) -> bool {
    use FaultKind::*;
    let name = line.message.split(' ').next().unwrap_or_default();
    let ends = |kind| [Kill, Restart, GracefulStop, PowerLoss, Remount, PartialCopy].contains(&kind);
    line.target == "norn_sim::fault" && name.parse().is_ok_and(ends)
}

fn number(line: &LogLine, field: &str) -> Option<i64> {
    line.field(field)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::faults::Fault;

    fn line(node: u64, message: &str, fields: &[(&'static str, &str)]) -> LogLine {
        LogLine {
            at: Duration::from_secs(1),
            node,
            level: Level::DEBUG,
            target: "norn_partition::partition::state",
            message: message.to_owned(),
            fields: fields.iter().map(|(name, value)| (*name, (*value).to_owned())).collect(),
        }
    }

    #[test]
    fn things_are_parsed() {
        let record = Thing::Record(RecordPosition { topic: "own-1".to_owned(), partition: 3, offset: 17 });
        assert_eq!("record:own-1/3/17".parse(), Ok(record));
        assert_eq!("request:3/11.127".parse(), Ok(Thing::Request { client: 3, at_us: 11_127_000 }));
        assert_eq!("request:client-3/2".parse(), Ok(Thing::Request { client: 3, at_us: 2_000_000 }));
        assert_eq!("group:g0".parse(), Ok(Thing::Group("g0".to_owned())));
        assert_eq!("metadata:99".parse(), Ok(Thing::Metadata(99)));
        for wrong in ["record:t0/1", "record:t0/x/1", "metadata:x", "g0", "topic:t0"] {
            assert!(wrong.parse::<Thing>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_record_is_followed_from_its_append_to_its_loss_on_each_node() {
        let thing = "record:t0/1/17".parse().unwrap();
        let mut follower = Follower { thing, seen: BTreeSet::new() };
        let log = ("log", "t0-1");
        let flushed = |node, end: &str| line(node, "log flushed", &[log, ("flushed", end)]);
        for (line, concerns) in [
            (line(1, "records appended", &[log, ("first", "10"), ("end", "17")]), false),
            (line(1, "records appended", &[log, ("first", "17"), ("end", "18")]), true),
            (line(1, "records appended", &[("log", "t0-2"), ("first", "17"), ("end", "18")]), false),
            (flushed(1, "17"), false),
            (flushed(1, "18"), true),
            (flushed(1, "19"), false),
            (flushed(2, "19"), true),
            (line(1, "log truncated", &[log, ("from", "19"), ("to", "18")]), false),
            (line(1, "log truncated", &[log, ("from", "19"), ("to", "9")]), true),
            (flushed(1, "20"), true),
        ] {
            assert_eq!(follower.concerns(&line), concerns, "{}", line.text());
        }
    }

    #[test]
    fn crashes_are_listed_but_only_beside_a_thing() {
        let fault = |fault: Fault| LogLine { target: "norn_sim::fault", ..line(0, &fault.to_string(), &[]) };
        let log = [
            fault(Fault::DiskStall { broker: 0, dir: None, for_ms: 1 }),
            fault(Fault::Kill { broker: 0, down_ms: 1 }),
            line(1, "member joined", &[("group", "g0")]),
        ];
        let log = log.map(|line| ("node".to_owned(), line));
        let listed = broker_lines(&Thing::Group("g0".to_owned()), &log);
        assert!(listed.len() == 2 && listed[0].contains("node: kill "), "{listed:?}");
        assert_eq!(broker_lines(&Thing::Group("g1".to_owned()), &log), [""; 0]);
    }

    #[test]
    fn an_entry_of_the_metadata_is_followed_until_it_is_applied() {
        let mut follower = Follower { thing: Thing::Metadata(7), seen: BTreeSet::new() };
        let status =
            |commit, applied| line(1, "quorum status changed", &[("commit", commit), ("applied", applied)]);
        let concerns = [("6", "6"), ("7", "6"), ("8", "6"), ("8", "8"), ("9", "9")]
            .map(|(commit, applied)| follower.concerns(&status(commit, applied)));
        assert_eq!(concerns, [false, true, false, true, false]);
    }
}
