//! `bounded`: gauges stay below their limits while the clients run. These are connections and tasks, and each broker's open
//! files, journals, snapshots, disk queues, and memory for requests, records and responses.

use std::collections::BTreeMap;

use super::{CheckContext, Event, Log};

pub fn check(log: &Log<'_>, _: &CheckContext) -> Vec<String> {
    // Of the values above their limits, only the largest of each gauge is reported.
    let mut worst: BTreeMap<&str, (u64, u64, f64)> = BTreeMap::new();
    for event in log.events {
        let Event::Gauge { name, value, limit, at } = event else { continue };
        if value > limit {
            let most = worst.entry(name).or_insert((*value, *limit, at.as_secs_f64()));
            if *value > most.0 {
                *most = (*value, *limit, at.as_secs_f64());
            }
        }
    }
    worst
        .into_iter()
        .map(|(name, (value, limit, at))| format!("{name}: {value} at {at:.3} s, limit {limit}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;

    #[test]
    fn a_gauge_above_its_limit_is_reported_once() {
        let gauge = |value| Event::Gauge { name: "connections".to_owned(), value, limit: 10, at: secs(1) };
        assert!(check(&Log::new(&[gauge(10)]), &ctx()).is_empty());
        assert_eq!(check(&Log::new(&[gauge(11), gauge(12), gauge(3)]), &ctx()).len(), 1);
    }
}
