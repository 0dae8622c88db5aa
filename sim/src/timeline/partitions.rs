//! How partitions change over time, from the brokers' logs.

use std::collections::BTreeMap;

use crate::run::logs::LogLine;

/// The name under which the metadata quorum is shown among the partitions.
const QUORUM: &str = "__cluster_metadata";

/// A time, the track of the node that says it, what has changed, and the new value.
pub type Step = (u64, usize, &'static str, String);

/// The message of a log line, a field of it to show, and the name of that field on the page.
const SHOWN: [(&str, &str, &str); 11] = [
    ("log flushed", "flushed", "flushed"),
    ("high watermark advanced", "high_watermark", "high watermark"),
    ("leader epoch started", "epoch", "epoch led"),
    ("partition state changed", "leader", "leader"),
    ("partition state changed", "epoch", "leader epoch"),
    ("partition state changed", "isr", "ISR"),
    ("manifest committed", "start", "tier start"),
    ("manifest committed", "end", "tiered end"),
    ("local start moved", "start", "local start"),
    ("quorum status changed", "term", "term"),
    ("quorum status changed", "commit", "commit index"),
];

/// The steps in a line, each with its partition. All replicas log each state that the metadata name: only the first to do so counts.
/// `newest` has the newest epoch of each partition so far.
pub fn steps(line: &LogLine, track: usize, newest: &mut BTreeMap<String, i64>) -> Vec<(String, Step)> {
    let partition = match line.message.as_str() {
        "quorum status changed" => QUORUM,
        _ if SHOWN.iter().any(|(message, ..)| *message == line.message) => {
            line.field("log").unwrap_or_default()
        }
        _ => return vec![],
    };
    if let Some(epoch) = line.field("partition_epoch").and_then(|epoch| epoch.parse().ok()) {
        let known = newest.entry(partition.to_owned()).or_insert(-1);
        if epoch <= *known {
            return vec![];
        }
        *known = epoch;
    }
    let fields = SHOWN.iter().filter(|(message, ..)| *message == line.message);
    let shown = fields.filter_map(|(_, field, name)| Some((*name, line.field(field)?.to_owned())));
    shown.map(|(name, value)| (partition.to_owned(), (super::us(line.at), track, name, value))).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tracing::Level;

    use super::*;

    #[test]
    fn a_line_about_a_partition_has_its_steps() {
        let line = |message: &str| LogLine {
            at: Duration::from_millis(3),
            node: 1,
            level: Level::DEBUG,
            target: "norn_partition::partition::state",
            message: message.to_owned(),
            fields: vec![("log", "t0-1".to_owned()), ("high_watermark", "17".to_owned())],
        };
        let expected = ("t0-1".to_owned(), (3_000, 4, "high watermark", "17".to_owned()));
        let mut newest = BTreeMap::new();
        assert_eq!(steps(&line("high watermark advanced"), 4, &mut newest), [expected]);
        assert_eq!(steps(&line("segment created"), 4, &mut newest), []);

        let mut counts = |epoch: &str| {
            let mut line = line("partition state changed");
            line.fields.extend([("partition_epoch", epoch.to_owned()), ("isr", "1,2".to_owned())]);
            steps(&line, 4, &mut newest).len()
        };
        assert_eq!(["0", "2", "0", "1", "2", "3"].map(&mut counts), [1, 1, 0, 0, 0, 1]);
    }
}
