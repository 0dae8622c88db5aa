//! Checks the invariants of the per-topic traffic series after each measurement.

use std::{collections::BTreeMap, sync::Arc};

use super::{Totals, Traffic, activity};

pub(super) fn check_totals(totals: &Totals, news: &BTreeMap<Arc<str>, Traffic>, series_max: usize) {
    assert!(totals.named.len() <= series_max, "the series stay within metrics.series.max");
    assert!(
        totals.named.keys().all(|topic| news.contains_key(topic)),
        "only topics with replicas here have series"
    );

    for (topic, traffic) in news {
        let series = totals.named.get(topic);
        assert!(series.is_some() || news.len() > series_max, "each topic has a series if all fit");
        let total = series.map_or(totals.other, |series| series.total);
        assert!(activity(total) >= activity(*traffic), "each byte counts in a series");
        if let Some(series) = series {
            assert_eq!(
                series.idle_for > 0,
                activity(*traffic) == 0,
                "a series is idle exactly if it had no traffic"
            );
        }
    }
}
