//! Decides whether the metrics of a node's load are complete, and agree with each other. This module performs no I/O.

use std::collections::BTreeMap;

const PARTITION_SIZE: &str = "kafka_log_log_size";
const TOPIC_SIZE: &str = "norn_topic_size_bytes";
const TRAFFIC: [&str; 3] =
    ["norn_topic_bytes_in_total", "norn_topic_bytes_out_total", "norn_topic_records_in_total"];
/// Further families that have a series on each node.
const PRESENT: [&str; 4] = [
    "norn_consumer_lag_incomplete",
    "norn_consumer_lag_records",
    "norn_log_file_reopens_total",
    "norn_log_file_write_backs_total",
];
/// The family with a series for each open data directory.
const OPEN_FILES: &str = "norn_log_open_files";
/// The default of `metrics.series.max`. Beyond it, each family chooses its own series.
const SERIES_MAX: usize = 1_000;

/// Describes the first problem in these rendered metrics, if any.
pub fn flaw(text: &str) -> Option<String> {
    let mut families: BTreeMap<&str, BTreeMap<&str, u64>> = BTreeMap::new();
    let mut partitions = 0;
    for series in super::metrics::parse(text) {
        let (family, labels) = series.name.split_once('{').unwrap_or((series.name, ""));
        let first_label = labels.split('"').nth(1).unwrap_or_default();
        let sum = families.entry(family).or_default().entry(first_label).or_default();
        *sum = sum.saturating_add(series.value as u64);
        partitions += usize::from(family == PARTITION_SIZE);
    }

    let mut required = [PARTITION_SIZE, TOPIC_SIZE, OPEN_FILES].into_iter().chain(TRAFFIC).chain(PRESENT);
    if let Some(missing) = required.find(|family| !families.contains_key(family)) {
        return Some(format!("{missing} is missing"));
    }
    if text.matches("norn_log_sync_seconds_count").count() != families[OPEN_FILES].len() {
        return Some("norn_log_sync_seconds lacks a data directory".to_owned());
    }
    if partitions > SERIES_MAX {
        return None;
    }

    let topics = &families[PARTITION_SIZE];
    if families[TOPIC_SIZE] != *topics {
        return Some(format!("{TOPIC_SIZE} is not the sum of {PARTITION_SIZE}"));
    }
    let other = TRAFFIC.into_iter().find(|family| !families[family].keys().eq(topics.keys()))?;
    Some(format!("{other} and {PARTITION_SIZE} list different topics"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_family_is_present_and_has_the_same_topics_and_sums() {
        let families = [PARTITION_SIZE, TOPIC_SIZE, OPEN_FILES, "norn_log_sync_seconds_count"]
            .into_iter()
            .chain(TRAFFIC)
            .chain(PRESENT);
        let lines: Vec<_> = families.map(|family| format!("{family}{{topic=\"a\"}} 5\n")).collect();
        let valid = lines.concat();
        assert_eq!(flaw(&valid), None);
        for line in &lines {
            assert!(flaw(&valid.replace(line.as_str(), "")).is_some(), "{line}");
        }
        for extra in
            [r#"kafka_log_log_size{topic="a",partition="1"} 1"#, r#"norn_topic_bytes_in_total{topic="b"} 1"#]
        {
            assert!(flaw(&format!("{valid}{extra}")).is_some(), "{extra}");
        }
    }
}
