//! How partitions change over time, from the brokers' logs.

use std::collections::BTreeMap;

use crate::run::logs::LogLine;

/// The name under which the metadata quorum is shown among the partitions.
const QUORUM: &str = "__cluster_metadata";

/// A time, the lane of the node that says it, what has changed, and the new value.
pub type Step = (u64, usize, &'static str, String);

/// What a log line says about a partition.
struct Shown {
    message: &'static str,
    /// The field that names the partition; `None` for the metadata quorum.
    partition: Option<&'static str>,
    /// The fields to show, with their names on the page.
    fields: &'static [(&'static str, &'static str)],
}

const SHOWN: [Shown; 5] = [
    Shown { message: "log flushed", partition: Some("log"), fields: &[("flushed", "flushed")] },
    Shown {
        message: "high watermark advanced",
        partition: Some("log"),
        fields: &[("high_watermark", "high watermark")],
    },
    Shown { message: "leader epoch started", partition: Some("log"), fields: &[("epoch", "epoch led")] },
    Shown {
        message: "partition state changed",
        partition: Some("log"),
        fields: &[("leader", "leader"), ("epoch", "leader epoch"), ("isr", "ISR")],
    },
    Shown {
        message: "quorum status changed",
        partition: None,
        fields: &[("term", "term"), ("commit", "commit index")],
    },
];

/// The steps in a line, each with its partition. All replicas log each state that the metadata name: only the first to do so counts.
/// `newest` has the newest epoch of each partition so far.
pub fn steps(line: &LogLine, lane: usize, newest: &mut BTreeMap<String, i64>) -> Vec<(String, Step)> {
    let Some(Shown { partition, fields, .. }) = SHOWN.iter().find(|shown| shown.message == line.message)
    else {
        return vec![];
    };
    let partition = match partition {
        Some(field) => line.field(field).unwrap_or_default(),
        None => QUORUM,
    };
    if let Some(epoch) = line.field("partition_epoch").and_then(|epoch| epoch.parse().ok()) {
        let known = newest.entry(partition.to_owned()).or_insert(-1);
        if epoch <= *known {
            return vec![];
        }
        *known = epoch;
    }
    let shown = fields.iter().filter_map(|(field, name)| Some((*name, line.field(field)?.to_owned())));
    shown.map(|(name, value)| (partition.to_owned(), (super::us(line.at), lane, name, value))).collect()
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
            target: "norn_broker::partition::state",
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
