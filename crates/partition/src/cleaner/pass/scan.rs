//! Collects the facts by which the core decides whether a log is due.

use norn_core::{
    Millis,
    cleaner::{self, CompactionScan, LogFacts, Rules},
};
use norn_log::LogView;
use norn_protocol::types::Offset;

use crate::partition::segment_facts;

/// A compacted log at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub log: LogView,
    /// The last stable offset.
    pub stable: Offset,
    pub rules: Rules,
    /// The lowest cleaned offset of all assigned replicas; 0 if it is unknown.
    pub cleaned_everywhere: Offset,
    /// An offset that the leader or a repair needs this replica to clean up to; 0 if there is none.
    pub wanted: Offset,
}

/// Scans a log. Reads the disk only if the topic has a maximum lag.
pub(crate) async fn scan(target: &Target, now: Millis) -> CompactionScan {
    let Target { log, stable, rules, cleaned_everywhere, wanted } = target;
    let segments: Vec<_> = log
        .segments
        .iter()
        .map(|segment| {
            let mut facts = segment_facts(segment);
            // Records without a timestamp look younger on a replica that copied them later. Below `wanted`, another replica has
            // already found them old enough.
            if facts.next <= *wanted {
                facts.max_timestamp = Millis(segment.max_timestamp());
            }
            facts
        })
        .collect();
    let Some((active, closed)) = segments.split_last() else { return CompactionScan::default() };
    let checkpoint = &log.cleaning;
    let facts = LogFacts {
        closed,
        active: *active,
        stable: *stable,
        cleaned: checkpoint.cleaned,
        reach: checkpoint.reach,
        first_removable: checkpoint.first_removable,
        passed: &checkpoint.passed,
        cleaned_everywhere: *cleaned_everywhere,
        wanted: *wanted,
        first_dirty_timestamp: first_timestamp(target, checkpoint.cleaned).await,
        first_active_timestamp: first_timestamp(target, active.base).await,
    };
    cleaner::scan(&facts, rules, now)
}

async fn first_timestamp(target: &Target, from: Offset) -> Option<Millis> {
    if target.rules.max_lag_ms == i64::MAX {
        return None;
    }
    // A read error is ignored here, because a pass or a consumer will report it.
    target.log.first_timestamp_from(from).await.ok().flatten().map(Millis)
}
