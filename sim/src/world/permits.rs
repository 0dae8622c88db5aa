//! Records the brokers' memory reservations when they are idle.

use std::time::Duration;

use norn_clients::check::{used_budgets, Event, History};
use norn_env::clock;

use super::BrokerHost;

/// The time limit for the end of connections and their requests.
const CONNECTION_END_MAX: Duration = Duration::from_secs(30);
/// The interval between checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Waits until all reservations are released, at most as long as a connection without a peer may stay open. Records
/// the remaining ones.
pub async fn record_budgets(brokers: &[BrokerHost], history: &History) {
    for broker in brokers {
        let bound = clock::now() + broker.duration("connections.max.idle.ms", 600_000) + CONNECTION_END_MAX;
        let mut pause = POLL_INTERVAL;
        while let Some(monitor) = broker.monitor() {
            let used = used_budgets(&monitor.metrics_without_requests());
            if (!used.is_empty() && used.iter().all(|(_, bytes)| *bytes == 0)) || clock::now() >= bound {
                history.record(Event::Permits { broker: broker.index, used, at: history.now() });
                break;
            }
            clock::sleep(pause).await;
            pause = (pause * 2).min(CONNECTION_END_MAX);
        }
    }
}
