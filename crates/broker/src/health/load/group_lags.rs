//! The lag of each group in each topic, and the records that were deleted before the group read them. Performs no I/O.

use std::{collections::BTreeMap, fmt, ops::Range, sync::Arc};

use norn_core::group::{CommittedKey, Position};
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
        let backlog = position.backlog(log);
        let group = self.label(key.group);
        let behind = self.sums.entry([group, key.topic]).or_default();
        behind.lag = behind.lag.saturating_add(backlog.lag);
        behind.lost = behind.lost.saturating_add(backlog.lost);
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

#[cfg(test)]
mod tests {
    use norn_protocol::types::PartitionIndex;

    use super::*;

    fn add(sums: &mut LagSums, group: &str, position: Position) {
        let key = CommittedKey { group: group.into(), topic: "t".into(), partition: PartitionIndex(0) };
        sums.add(key, position, &(Offset(100)..Offset(130)));
    }

    #[test]
    fn only_a_group_with_lost_records_has_a_series_of_them() {
        let mut sums = LagSums::default();
        add(&mut sums, "current", Position::Committed(Offset(110)));
        add(&mut sums, "overtaken", Position::Committed(Offset(60)));
        let lags = sums.finish(2);
        assert_eq!(lags.records.named.into_values().collect::<Vec<_>>(), [20, 70]);
        assert_eq!(lags.lost.named, [(["overtaken".to_owned(), "t".to_owned()], 40)].into());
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
