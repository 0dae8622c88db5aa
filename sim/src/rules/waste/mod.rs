//! The rule `no-waste`: without a fault, the nodes use no more resources than their work requires.
//!
//! A loop that lacks its pause or its exit condition still gives correct results, but it costs polls, connections, writes or
//! object store requests. The simulator counts all of these, so the rule covers a feature without any hook.
//!
//! The counts cover periods of 3 s. In a third of the seeds, the cluster must also come to rest once its
//! clients have left. `norn-sim replay --seed N --trace norn_sim::rules::waste=debug` prints each figure with
//! its bound.
//!
//! # Not covered
//!
//! - Writes at rest with a period above 3 s, and a busy loop that ends with the load.
//! - Single needless wake-ups, refused connections and repeated warnings.

mod repeats;
mod rest;
mod traffic;

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use norn_env::clock;
use norn_env::sim::world;
use norn_env::sync::Mutex;
use norn_env::task::Tasks;

use self::repeats::Repeats;
pub use self::rest::check_rest;
use self::traffic::{Quiet, Traffic};
use crate::report::Finding;
use crate::world::tier::times::Times;
use crate::world::{BrokerHost, Cluster, DisruptionLog, Scope, observe};

const WINDOW: Duration = Duration::from_secs(3);

/// One measurement, with its upper bound.
struct Figure {
    kind: &'static str,
    subject: String,
    value: u64,
    bound: u64,
}

impl Figure {
    fn is_excess(&self) -> bool {
        self.value > self.bound
    }

    fn log(&self) {
        tracing::debug!(kind = self.kind, value = self.value, bound = self.bound, "{}", self.subject);
    }

    fn finding(&self, span: &RangeInclusive<Duration>, disruptions: &DisruptionLog) -> Finding {
        let Self { kind, subject, value, bound } = self;
        let detail = format!(
            "too many {kind}, and no fault explains them\n\
             subject: {subject:.400}; measured: {value}; bound: {bound}; during: {span:.3?}; last disruption: {}",
            disruptions.nearest(&Scope::Anything, *span.end()),
        );
        Finding { at_ms: Some(span.end().as_millis() as u64), ..Finding::new("no-waste", detail) }
    }
}

/// Applies the rule to a cluster until `tasks` is dropped.
pub fn watch(cluster: &Cluster, tasks: &mut Tasks<()>) {
    let repeats = Arc::new(Mutex::new(Repeats::default()));
    let shared = repeats.clone();
    observe(&cluster.hosts, move |value| Repeats::observe(&shared, value));
    tasks.spawn("rule on waste", run(repeats, cluster.clone()));
}

/// Returns the number of the store's lease intervals that a measurement window overlaps.
fn lease_intervals(host: &BrokerHost) -> u64 {
    WINDOW.as_millis().div_ceil(Times::new(host).lease_interval.as_millis().max(1)) as u64
}

/// Reports the first excess of each kind. A measurement window is checked once its disruptions are known.
async fn run(repeats: Arc<Mutex<Repeats>>, Cluster { hosts, fault_log }: Cluster) {
    let keys: Vec<u64> = hosts.iter().map(|host| host.key).collect();
    let scopes: Vec<_> = hosts.iter().map(|host| Scope::Store(host.index)).chain([Scope::Anything]).collect();
    let mut windows: VecDeque<(Duration, Traffic, Vec<Figure>)> = VecDeque::new();
    let mut quiet = Quiet::default();
    let mut quiet_since = world().elapsed();
    let mut reported = BTreeSet::new();
    loop {
        clock::idle_for(WINDOW).await;
        let repeated = repeats.lock().take_figures(lease_intervals(&hosts[0]));
        let traffic = Traffic::so_far(&keys);
        let mut log = fault_log.lock();

        windows.push_back((world().elapsed(), traffic, repeated));
        let known_until = log.disruptions.known_until();
        while let Some((to, traffic, mut figures)) = windows.pop_front_if(|(to, ..)| *to <= known_until) {
            let from = to.saturating_sub(WINDOW);
            if scopes.iter().any(|scope| !log.disruptions.delay(scope, from..=to).is_zero()) {
                quiet.skip(traffic);
                quiet_since = to;
                continue;
            }
            figures.extend(quiet.count(traffic, keys.len() as u64));
            figures.extend(quiet.connections());
            for figure in figures {
                figure.log();
                if figure.is_excess() && reported.insert(figure.kind) {
                    let finding = figure.finding(&(quiet_since..=to), &log.disruptions);
                    log.findings.push(finding);
                }
            }
        }
    }
}
