//! The lag of each group in each topic, and the records that were deleted before the group read them. Performs no I/O.

use std::{collections::BTreeMap, fmt, ops::Range, sync::Arc};

use norn_core::group::CommittedKey;
use norn_protocol::types::Offset;
use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};

use super::series::{Family, TopSeries, largest};

/// Group ids are truncated to this length. Groups whose ids are then equal share a series.
const GROUP_CHARS_MAX: usize = 200;

const LAG: Family<2> = Family {
    name: "norn_consumer_lag_records",
    help: "Lag of a group that this broker coordinates: high watermarks minus committed offsets, a share group's start offsets, or else log start offsets",
    kind: MetricType::Gauge,
    labels: ["group", "topic"],
};
const LOST: Family<2> = Family {
    name: "norn_consumer_lost_records",
    help: "Records that were deleted before a group read them: log start offsets minus the group's offsets below them",
    ..LAG
};

/// The lag of the groups that this broker coordinates.
#[derive(Clone, Debug, Default)]
pub struct GroupLags {
    /// The lags, by group and topic.
    pub records: TopSeries<[String; 2]>,
    /// The records that were deleted unread, for the groups and topics that have any.
    pub lost: TopSeries<[String; 2]>,
    /// Whether offsets or high watermarks are missing, or the values are from an earlier measurement.
    pub is_partial: bool,
}

impl GroupLags {
    pub(super) fn encode(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        LAG.encode(encoder, &self.records, |labels| labels.clone())?;
        LOST.encode(encoder, &self.lost, |labels| labels.clone())?;
        let help = "1 if the consumer lag omits partitions whose leader or coordinator did not answer, or is from an earlier scrape because measuring took over 2 s";
        let gauge =
            encoder.encode_descriptor("norn_consumer_lag_incomplete", help, None, MetricType::Gauge)?;
        ConstGauge::new(i64::from(self.is_partial)).encode(gauge)
    }
}

/// How far a group has read a partition.
#[derive(Clone, Copy, Debug)]
pub(super) enum Position {
    Committed(Offset),
    /// Members subscribe to the partition, but have committed no offset.
    NoCommit,
    /// The start offset of a share group.
    ShareStart(Offset),
}

#[derive(Default)]
struct Behind {
    lag: u64,
    lost: u64,
}

/// The sums of one measurement. An entry is far smaller than the coordinator's state that it stands for.
#[derive(Default)]
pub(super) struct LagSums {
    /// The sums by the group's label and the topic.
    sums: BTreeMap<[Arc<str>; 2], Behind>,
    /// The id and the label of the last group. A group's partitions arrive together.
    last_group: Option<(Arc<str>, Arc<str>)>,
    pub is_partial: bool,
}

impl LagSums {
    /// Adds a partition, whose `log` reaches from the log start offset to the high watermark.
    pub fn add(&mut self, key: CommittedKey, position: Position, log: &Range<Offset>) {
        let (next, lost) = match position {
            // As in Kafka's tools, the lag includes deleted records.
            Position::Committed(offset) => (offset, distance(offset, log.start)),
            Position::NoCommit => (log.start, 0),
            // Deleted records do not count as lag for a share group, although its start offset only advances with its next fetch.
            Position::ShareStart(offset) => (offset.max(log.start), distance(offset, log.start)),
        };
        let group = self.label(key.group);
        let behind = self.sums.entry([group, key.topic]).or_default();
        behind.lag = behind.lag.saturating_add(distance(next, log.end));
        behind.lost = behind.lost.saturating_add(lost);
    }

    fn label(&mut self, group: Arc<str>) -> Arc<str> {
        if let Some((last, label)) = &self.last_group
            && *last == group
        {
            return label.clone();
        }
        let printable = |c: char| if c.is_control() { char::REPLACEMENT_CHARACTER } else { c };
        let label: String = group.chars().take(GROUP_CHARS_MAX).map(printable).collect();
        let label: Arc<str> = label.into();
        self.last_group = Some((group, label.clone()));
        label
    }

    pub fn count(&self) -> usize {
        self.sums.len()
    }

    /// Gives the `series_max` largest values of each metric their own series.
    pub fn finish(&self, series_max: usize) -> GroupLags {
        let select = |values: Vec<(&[Arc<str>; 2], u64)>| {
            let TopSeries { named, rest } = largest(values, series_max);
            let owned = named
                .into_iter()
                .map(|([group, topic], value)| ([group.to_string(), topic.to_string()], value));
            TopSeries { named: owned.collect(), rest }
        };
        let lags = self.sums.iter().map(|(labels, behind)| (labels, behind.lag));
        let losses = self.sums.iter().map(|(labels, behind)| (labels, behind.lost));
        GroupLags {
            records: select(lags.collect()),
            lost: select(losses.filter(|(_, lost)| *lost > 0).collect()),
            is_partial: self.is_partial,
        }
    }
}

fn distance(from: Offset, to: Offset) -> u64 {
    u64::try_from(to.0.saturating_sub(from.0)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::PartitionIndex;

    use super::*;

    fn add(sums: &mut LagSums, group: &str, position: Position) {
        let key = CommittedKey { group: group.into(), topic: "t".into(), partition: PartitionIndex(0) };
        sums.add(key, position, &(Offset(100)..Offset(130)));
    }

    #[test]
    fn lag_and_lost_records_follow_from_the_position() {
        let cases = [
            (Position::Committed(Offset(110)), 20, None),
            (Position::Committed(Offset(140)), 0, None),
            (Position::Committed(Offset(60)), 70, Some(40)),
            (Position::NoCommit, 30, None),
            (Position::ShareStart(Offset(110)), 20, None),
            (Position::ShareStart(Offset(60)), 30, Some(40)),
        ];
        for (position, lag, lost) in cases {
            let mut sums = LagSums::default();
            add(&mut sums, "g", position);
            let lags = sums.finish(1);
            assert_eq!(lags.records.named.into_values().next(), Some(lag), "{position:?}");
            assert_eq!(lags.lost.named.into_values().next(), lost, "{position:?}");
        }
    }

    #[test]
    fn the_worst_group_has_a_series_although_its_partitions_arrive_apart() {
        let mut sums = LagSums::default();
        for group in ["worst", "a", "b", "worst"] {
            add(&mut sums, group, Position::NoCommit);
        }
        let TopSeries { named, rest } = sums.finish(1).records;
        assert_eq!(named, [(["worst".to_owned(), "t".to_owned()], 60)].into());
        assert_eq!(rest, 60);
    }
}
