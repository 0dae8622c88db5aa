//! `permits-whole`: when a broker is idle, requests and responses hold none of its memory budgets.
//! Only stored histories have these events. The simulator checks budgets with its invariant `idle-zero`.

use super::{CheckContext, Event, Log};
use crate::broker_name;

pub fn check(log: &Log<'_>, _: &CheckContext) -> Vec<String> {
    let mut found = vec![];
    for event in log.events {
        let Event::Permits { broker, used, at } = event else { continue };
        let broker = broker_name(*broker);
        if used.is_empty() {
            found.push(format!("{broker} reports no budget metrics"));
        }
        let left = used.iter().filter(|(_, bytes)| *bytes != 0);
        found.extend(left.map(|(budget, bytes)| {
            let at = at.as_secs_f64();
            format!(
                "{broker}: {bytes} bytes of {budget} are in use at {at:.3} s, although the broker is idle"
            )
        }));
    }
    found
}

/// The bytes in use of each budget, from a broker's metrics.
pub fn used(metrics: &str) -> Vec<(String, i64)> {
    by_labels(metrics, "norn_budget_used_bytes{")
}

/// The limit of each budget in bytes, in the same order.
pub fn limits(metrics: &str) -> Vec<(String, i64)> {
    by_labels(metrics, "norn_budget_bytes{")
}

fn by_labels(metrics: &str, prefix: &str) -> Vec<(String, i64)> {
    let lines = metrics.lines().filter_map(|line| line.strip_prefix(prefix));
    let parsed = lines.filter_map(|line| {
        let (labels, value) = line.rsplit_once("} ")?;
        Some((labels.to_owned(), value.trim().parse().ok()?))
    });
    parsed.collect()
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;

    #[test]
    fn unreleased_memory_is_reported() {
        let permits = |bytes| {
            let used = vec![("class=\"requests\"".to_owned(), bytes), ("class=\"data\"".to_owned(), 0)];
            Event::Permits { broker: 0, used, at: secs(1) }
        };
        assert!(check(&Log::new(&[permits(0)]), &ctx()).is_empty());
        assert_eq!(check(&Log::new(&[permits(7)]), &ctx()).len(), 1);
        let none = Event::Permits { broker: 0, used: vec![], at: secs(1) };
        assert_eq!(check(&Log::new(&[none]), &ctx()).len(), 1);
        // Released twice.
        assert_eq!(check(&Log::new(&[permits(-7)]), &ctx()).len(), 1);
    }

    #[test]
    fn budgets_are_parsed_from_the_metrics() {
        let metrics = "# TYPE norn_budget_used_bytes gauge\n\
            norn_budget_used_bytes{class=\"data\",log_directory=\"/data/0\"} 12\n\
            norn_budget_bytes{class=\"data\",log_directory=\"/data/0\"} 99\n";
        assert_eq!(used(metrics), [("class=\"data\",log_directory=\"/data/0\"".to_owned(), 12)]);
    }
}
