//! Compares counters with the events that the simulator saw in the same process, and with each other. A missed counter update
//! shows as a mismatch.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use norn_env::sim::{node, probes};
use norn_env::sync::Mutex;
use norn_node::observation::{LoginOutcome, Observation, ShareObservation};

use self::Source::{Deliveries, Logins, Metric, Probe};
use super::metrics;
use crate::run::logs::Audited;
use crate::world::{BrokerHost, current_host, observe};

/// The value that a sum of counters is compared with.
#[derive(Clone, Copy, Debug)]
enum Source {
    Probe(&'static str),
    /// Another metric, summed over its labels.
    Metric(&'static str),
    /// The records that members of share groups have acquired.
    Deliveries,
    Logins(LoginOutcome),
}

/// A set of counters, and the source that their sum is compared with. An audit log message may stand for a counter or a metric,
/// and then counts the lines with that message.
type Tie = (&'static [&'static str], Source);

/// The counters whose sum equals their source.
const EQUAL: &[Tie] = &[
    (&["kafka_server_socketservermetrics_successful_reauthentication_total"], Logins(LoginOutcome::Renewed)),
    (&["norn_security_changes_total"], Metric("security change")),
    (&["kafka_server_addpartitionstotxnmanager_verificationfailures_total"], Probe("verification failed")),
    (&["kafka_server_replicamanager_isrexpands_total"], Probe("ISR expands")),
    (&["kafka_server_replicamanager_isrshrinks_total"], Probe("ISR shrinks")),
    (
        &[
            "norn_replication_memory_bytes_total",
            "norn_replication_read_bytes_total",
            "norn_replication_sendfile_bytes_total",
        ],
        Metric("kafka_server_brokertopicmetrics_replicationbytesout_total"),
    ),
    (&["norn_share_acquired_records_total"], Deliveries),
    (&["norn_tier_copied_objects_total"], Probe("tier object put")),
    (&["norn_transaction_marker_retries_total"], Probe("marker sent again")),
    (
        &["norn_transactions_aborted_total", "norn_transactions_committed_total"],
        Probe("all markers of a transaction committed"),
    ),
    (&["norn_transactions_timed_out_total"], Probe("transaction timed out")),
];

/// The counters that are above zero once their source is. Their units differ.
const IMPLIED: &[Tie] = &[
    (&["denied", "norn_audit_dropped_lines_total"], Metric("norn_authorization_denials_total")),
    (
        &["would be denied", "norn_audit_dropped_lines_total"],
        Metric("norn_authorization_audited_denials_total"),
    ),
    (&["login"], Logins(LoginOutcome::Accepted)),
    (&["login failed"], Logins(LoginOutcome::Rejected)),
    (&["kafka_server_socketservermetrics_expired_connections_killed_total"], Logins(LoginOutcome::Expired)),
    (
        &[
            "kafka_server_socketservermetrics_failed_authentication_total",
            "kafka_server_socketservermetrics_failed_reauthentication_total",
        ],
        Metric("login failed"),
    ),
    (&["kafka_server_socketservermetrics_successful_authentication_total"], Metric("login")),
    (&["norn_authorization_audited_denials_total"], Metric("would be denied")),
    (&["norn_authorization_denials_total"], Metric("denied")),
    (&["norn_tls_reloads_total"], Probe("keys are reloaded")),
    (
        &["kafka_server_brokertopicmetrics_bytesin_total"],
        Metric("kafka_server_brokertopicmetrics_messagesin_total"),
    ),
    (&["kafka_server_brokertopicmetrics_bytesout_total"], Metric("norn_topic_bytes_out_total")),
    (&["kafka_server_brokertopicmetrics_messagesin_total"], Metric("norn_topic_records_in_total")),
    (&["norn_cleaner_io_bytes_total"], Metric("norn_cleaner_removed_records_total")),
    (&["norn_cleaner_passes_total"], Metric("norn_cleaner_removed_records_total")),
    (&["norn_leader_elections_total"], Probe("ISR shrinks")),
    (&["norn_share_exhausted_records_total"], Probe("a record reaches the delivery limit of a share group")),
    (&["norn_share_expired_locks_total"], Probe("a lock of a share group expires")),
    (&["norn_share_renewed_locks_total"], Probe("a lock of a share group is renewed")),
    (&["norn_tier_deleted_objects_total"], Probe("tier garbage deleted")),
    (&["norn_tier_read_bytes_total"], Probe("records are read from the tier")),
    (&["norn_tier_read_requests_total"], Metric("norn_tier_read_bytes_total")),
];

/// The audit log drops no line before it has written this number of them.
const AUDITED_MIN: u64 = 200;

/// The events of the latest process of each host, by the host's key.
#[derive(Clone, Default)]
pub struct Tallies(Arc<Mutex<BTreeMap<u64, Tally>>>);

#[derive(Default)]
struct Tally {
    incarnation: u64,
    /// The hits of each probe in the host's earlier processes.
    earlier_hits: BTreeMap<&'static str, u64>,
    deliveries: u64,
    logins: BTreeMap<LoginOutcome, u64>,
    /// The lines of the audit log, by message.
    audited: BTreeMap<String, u64>,
}

impl Tallies {
    pub fn watch(hosts: &Arc<Vec<BrokerHost>>) -> Self {
        let tallies = Self::default();
        let shared = tallies.clone();
        let watched = hosts.clone();
        observe(hosts, move |value: &dyn Any| shared.note(&watched, value));
        tallies
    }

    fn note(&self, hosts: &[BrokerHost], value: &dyn Any) {
        // A process reports the quorum's members before it serves any partition.
        if let Some(norn_quorum::Observation::Members(_)) = value.downcast_ref() {
            let Some(host) = current_host(hosts) else { return };
            let mut all = self.0.lock();
            let tally = all.entry(host.key).or_default();
            if tally.incarnation != host.incarnation() {
                *tally = Tally::begin(host);
            }
        } else if let Some(Observation::Share(.., ShareObservation::Acquired { first, last, .. })) =
            value.downcast_ref()
        {
            self.0.lock().entry(node::current()).or_default().deliveries += last.0.abs_diff(first.0) + 1;
        } else if let Some(outcome) = value.downcast_ref::<LoginOutcome>() {
            *self.0.lock().entry(node::current()).or_default().logins.entry(*outcome).or_default() += 1;
        } else if let Some(Audited(message)) = value.downcast_ref() {
            *self.0.lock().entry(node::current()).or_default().audited.entry(message.clone()).or_default() +=
                1;
        }
    }

    /// Describes each mismatch in the host's rendered metrics, keyed by its first counter.
    pub fn check(&self, host: &BrokerHost, text: &str) -> BTreeMap<&'static str, String> {
        let all = self.0.lock();
        let tally = all.get(&host.key).filter(|tally| tally.incarnation == host.incarnation());
        let Some(tally) = tally else { return BTreeMap::new() };
        broken_ties(text, tally, |name| probes::hits_on(host.key, name) - tally.earlier_hits[name])
    }
}

impl Tally {
    fn begin(host: &BrokerHost) -> Self {
        let mut earlier_hits = BTreeMap::new();
        for (_, source) in EQUAL.iter().chain(IMPLIED) {
            if let Probe(name) = *source {
                earlier_hits.insert(name, probes::hits_on(host.key, name));
            }
        }
        Self { incarnation: host.incarnation(), earlier_hits, ..Self::default() }
    }
}

fn broken_ties(
    text: &str,
    tally: &Tally,
    hits: impl Fn(&'static str) -> u64,
) -> BTreeMap<&'static str, String> {
    let mut sums: BTreeMap<&str, f64> =
        tally.audited.iter().map(|(message, lines)| (message.as_str(), *lines as f64)).collect();
    // Kafka's series of the topics repeat what the broker's totals count.
    let is_repeated = |name: &str| name.starts_with("kafka_") && name.contains("{topic=");
    for series in metrics::parse(text).filter(|series| series.is_counter && !is_repeated(series.name)) {
        *sums.entry(series.name.split('{').next().unwrap_or_default()).or_default() += series.value;
    }
    let sum_of = |name: &str| sums.get(name).copied().unwrap_or_default() as u64;

    let mut broken = BTreeMap::new();
    let dropped = "norn_audit_dropped_lines_total";
    if sum_of(dropped) > 0 && tally.audited.values().sum::<u64>() < AUDITED_MIN {
        broken.insert(dropped, format!("{dropped} is above 0, but the audit log never reached its limit"));
    }

    for (ties, is_exact) in [(EQUAL, true), (IMPLIED, false)] {
        for (counters, source) in ties {
            let counted: u64 = counters.iter().copied().map(sum_of).sum();
            let seen = match *source {
                Probe(name) => hits(name),
                Metric(name) => sum_of(name),
                Deliveries => tally.deliveries,
                Logins(outcome) => tally.logins.get(&outcome).copied().unwrap_or_default(),
            };
            if counted != seen && (is_exact || counted == 0) {
                broken.insert(
                    counters[0],
                    format!("{} is {counted}, but {source:?} is {seen}", counters.join(" + ")),
                );
            }
        }
    }
    broken
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_that_its_counter_has_missed_breaks_a_tie() {
        let broken = |shrinks: u64, elections: u64| {
            let text = format!(
                "# TYPE all counter\nkafka_server_replicamanager_isrshrinks_total {shrinks}\nnorn_leader_elections_total {elections}\n"
            );
            broken_ties(&text, &Tally::default(), |probe| if probe == "ISR shrinks" { 2 } else { 0 }).len()
        };
        assert_eq!([broken(2, 1), broken(1, 1), broken(3, 1), broken(2, 0)], [0, 1, 1, 1]);
    }

    #[test]
    fn a_denial_needs_both_its_line_and_its_counter() {
        let broken = |lines: u64, counted: u64| {
            let tally = Tally { audited: [("denied".to_owned(), lines)].into(), ..Tally::default() };
            let text = format!("# TYPE all counter\nnorn_authorization_denials_total {counted}\n");
            broken_ties(&text, &tally, |_| 0).len()
        };
        assert_eq!([broken(0, 0), broken(1, 3), broken(0, 3), broken(1, 0)], [0, 0, 1, 1]);
    }
}
