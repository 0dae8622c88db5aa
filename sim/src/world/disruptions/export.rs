//! Converts the disruptions to the format of history files, from which the clients' checkers read them.

use std::collections::BTreeMap;
use std::time::Duration;

use norn_clients::check::{Causes, CheckContext, Degradations, DelayHistory, FaultSpan, Subject};
use norn_protocol::types::PartitionId;

use super::window::Window;
use super::{DisruptionLog, State};
use crate::faults::effect::{self, Part, Severity};
use crate::tape::Tape;
use crate::world::{BrokerHost, FaultLog, stability};

impl DisruptionLog {
    /// Returns a check context that contains only the tolerated effects, for a history that `began` at this virtual time.
    pub fn for_checks(
        &self,
        tape: &Tape,
        hosts: &[BrokerHost],
        log: &FaultLog,
        began: Duration,
    ) -> CheckContext {
        let state = self.0.lock();
        let now = norn_env::sim::world().elapsed();
        let since = |at: Duration| at.min(now).saturating_sub(began);
        let until = |window: &Window, end: Duration| FaultSpan {
            client: window.effect.client,
            span: since(window.from)..=since(end),
        };
        let relevant =
            |least: Severity| state.windows.iter().filter(move |window| window.effect.severity >= least);

        let opening = effect::idle_logs_open_within(tape);
        let delays =
            relevant(Severity::Delays).map(|window| until(window, window.ends.saturating_add(opening)));
        // The markers of a transaction wait with their partition.
        let waits = log.store_waits.spans.iter();
        let waits =
            waits.map(|span| FaultSpan { client: None, span: since(*span.start())..=since(*span.end()) });

        let may_stall = stability::may_stall(hosts, tape.world.latency_max());
        let idle_max = |host: &BrokerHost| host.smallest_setting("connections.max.idle.ms", 600_000);
        let recoveries =
            relevant(Severity::AtFirst).map(|window| until(window, window.recovered_at(&log.aftermath)));
        let causes = Causes {
            spans: merged(recoveries.collect()),
            first_fault: relevant(Severity::Errors).map(|window| since(window.from)).min(),
            lasting_since: may_stall.then_some(Duration::ZERO),
            idle_max: Duration::from_millis(hosts.iter().map(idle_max).min().unwrap_or_default()),
        };

        let image = log.newest.image();
        let offsets_partitions =
            image.topic_by_name("__consumer_offsets").map_or(1, |topic| topic.partition_count());
        CheckContext {
            fault_spans: merged(delays.chain(waits).collect()),
            causes: Some(causes),
            degradations: Some(Degradations { delay_histories: delay_histories(&state), offsets_partitions }),
            ..CheckContext::default()
        }
    }
}

fn delay_histories(state: &State) -> Vec<(Subject, DelayHistory)> {
    let mut delay_histories: BTreeMap<Subject, DelayHistory> = BTreeMap::new();
    for (subject, leaders) in &state.leaders {
        delay_histories.insert(subject.clone(), DelayHistory { delays: vec![], leaders: leaders.clone() });
    }
    for (part, delays) in &state.delay_histories.0 {
        for subject in subjects(state, *part) {
            delay_histories.entry(subject).or_default().delays.extend_from_slice(delays);
        }
    }
    delay_histories.into_iter().collect()
}

/// The names under which requests depend on a part.
fn subjects(state: &State, part: Part) -> Vec<Subject> {
    match part {
        Part::Node(host) => vec![Subject::Node(host)],
        Part::Link(host, client) => vec![Subject::Link(host, client)],
        Part::Partition(PartitionId { topic, index }) => {
            let names = state.names.get(&topic).cloned().into_iter().chain([topic.to_string()]);
            names.map(|name| Subject::Partition(name, index.0)).collect()
        }
        Part::Metadata => vec![Subject::Metadata],
        Part::Proposals => vec![Subject::Cluster],
        _ => vec![],
    }
}

/// Joins the spans that overlap, and concern the same clients.
fn merged(mut spans: Vec<FaultSpan>) -> Vec<FaultSpan> {
    spans.sort_by_key(|span| (span.client, *span.span.start()));
    spans.dedup_by(|next, kept| {
        let overlaps = next.client == kept.client && next.span.start() <= kept.span.end();
        if overlaps {
            kept.span = *kept.span.start()..=*kept.span.end().max(next.span.end());
        }
        overlaps
    });
    spans
}
