//! Metrics whose labels are names that clients choose, and whose number is therefore bounded.

use std::{cmp::Reverse, collections::BTreeMap, fmt};

use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, NoLabelSet},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};

/// The label of the series that sums all values without a series of their own. No topic can have this name.
const OTHER: &str = "(other)";

/// The values of a metric. At most `metrics.series.max` keys have their own value.
#[derive(Clone, Debug, Default)]
pub struct TopSeries<K> {
    pub named: BTreeMap<K, u64>,
    /// The sum of the other keys' values.
    pub rest: u64,
}

/// Returns the `max` largest values, and the sum of the others.
pub(super) fn largest<K: Ord>(mut all: Vec<(K, u64)>, max: usize) -> TopSeries<K> {
    let mut rest = 0;
    if all.len() > max {
        // Break ties by key, so that the same series are selected in every scrape.
        all.select_nth_unstable_by(max, |one, other| {
            (Reverse(one.1), &one.0).cmp(&(Reverse(other.1), &other.0))
        });
        rest = all.drain(max..).fold(0_u64, |sum, (_, value)| sum.saturating_add(value));
    }
    TopSeries { named: all.into_iter().collect(), rest }
}

/// A gauge or a counter with `N` labels.
pub(super) struct Family<const N: usize> {
    pub name: &'static str,
    pub help: &'static str,
    pub kind: MetricType,
    pub labels: [&'static str; N],
}

impl<const N: usize> Family<N> {
    /// Writes the named series, and then the rest with [`OTHER`] for each label. `label_values` returns the labels of a key.
    pub fn encode<K>(
        &self,
        encoder: &mut DescriptorEncoder,
        series: &TopSeries<K>,
        label_values: impl Fn(&K) -> [String; N],
    ) -> fmt::Result {
        let family = encoder.encode_descriptor(self.name, self.help, None, self.kind)?;
        self.encode_series(family, series, label_values)
    }

    /// Writes a counter's total without labels, and then its series, as Kafka's JMX exporter does.
    pub fn encode_with_total<K>(
        &self,
        encoder: &mut DescriptorEncoder,
        total: u64,
        series: &TopSeries<K>,
        label_values: impl Fn(&K) -> [String; N],
    ) -> fmt::Result {
        let mut family = encoder.encode_descriptor(self.name, self.help, None, self.kind)?;
        family.encode_counter::<NoLabelSet, _, u64>(&total, None)?;
        self.encode_series(family, series, label_values)
    }

    fn encode_series<K>(
        &self,
        mut family: MetricEncoder,
        series: &TopSeries<K>,
        label_values: impl Fn(&K) -> [String; N],
    ) -> fmt::Result {
        let named = series.named.iter().map(|(key, value)| (label_values(key), *value));
        for (values, value) in named.chain([([OTHER; N].map(str::to_owned), series.rest)]) {
            let labels: Vec<(&str, String)> = self.labels.into_iter().zip(values).collect();
            let series = family.encode_family(&labels)?;
            match self.kind {
                MetricType::Counter => ConstCounter::new(value).encode(series)?,
                _ => ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)).encode(series)?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn the_largest_remain_and_the_sum_stays(values in prop::collection::vec(0..20_u64, 0..30), max in 0..40_usize) {
            let TopSeries { named, rest } = largest(values.iter().copied().enumerate().collect(), max);
            let kept: Vec<(usize, u64)> = named.into_iter().collect();
            let mut expected: Vec<(usize, u64)> = values.iter().copied().enumerate().collect();
            expected.sort_by_key(|(_, value)| Reverse(*value));
            expected.truncate(max);
            expected.sort_unstable();
            prop_assert_eq!(kept.iter().map(|(_, value)| value).sum::<u64>() + rest, values.iter().sum::<u64>());
            prop_assert_eq!(kept, expected);
        }
    }
}
