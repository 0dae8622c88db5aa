//! A node's snapshot, with the rates of its topics since an earlier snapshot.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use norn_broker::{NodeSnapshot, TopSeries, TopicLoad};

/// A topic's records per second, bytes per second in and out, and size. With more topics than `metrics.series.max`, a topic may
/// have only its traffic or only its size.
pub type Figures = [Option<f64>; 4];

pub struct Reading {
    pub snapshot: NodeSnapshot,
    /// The time over which the rates are averaged.
    pub interval: Duration,
    pub topics: BTreeMap<Arc<str>, Figures>,
    /// The sums of the topics beyond `metrics.series.max`.
    pub other_topics: Figures,
}

impl Reading {
    pub fn new(snapshot: NodeSnapshot, earlier: &NodeSnapshot, interval: Duration) -> Reading {
        let no_load = TopicLoad::default();
        let load = snapshot.load.as_ref().map_or(&no_load, |load| &load.topics);
        let earlier = earlier.load.as_ref().map_or(&no_load, |load| &load.topics);
        let seconds = interval.as_secs_f64();
        let columns = [
            (rise(&load.records_in, &earlier.records_in), seconds),
            (rise(&load.bytes_in, &earlier.bytes_in), seconds),
            (rise(&load.bytes_out, &earlier.bytes_out), seconds),
            (load.sizes.clone(), 1.0),
        ];

        let mut topics: BTreeMap<Arc<str>, Figures> = BTreeMap::new();
        let mut other_topics = Figures::default();
        for (column, (series, divisor)) in columns.into_iter().enumerate() {
            for (topic, value) in series.named {
                topics.entry(topic).or_default()[column] = Some(value as f64 / divisor);
            }
            other_topics[column] = Some(series.rest as f64 / divisor);
        }
        Reading { snapshot, interval, topics, other_topics }
    }
}

/// Returns how much each counter has risen. A counter that is new, or that was reset because its topic was recreated, started at 0.
fn rise(counters: &TopSeries<Arc<str>>, earlier: &TopSeries<Arc<str>>) -> TopSeries<Arc<str>> {
    let named = counters.named.iter().map(|(topic, &total)| {
        let before = earlier.named.get(topic).copied().unwrap_or(0);
        (topic.clone(), total.checked_sub(before).unwrap_or(total))
    });
    TopSeries { named: named.collect(), rest: counters.rest.saturating_sub(earlier.rest) }
}
