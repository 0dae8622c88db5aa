//! Computes how long a response may take, and when a cluster counts as undisturbed. This module performs no I/O.

use std::time::Duration;

/// The time that a request grants the broker.
pub const TIMEOUT_MS: i32 = 8_000;
/// The most steps of one request that each take the world's latency: a read of the metadata, a change, and the opening of logs.
const STEPS: u32 = 3;
/// A broker waits this long for the quorum or for a silent node, and then answers with what it knows.
pub const GIVES_UP_AFTER: Duration = Duration::from_secs(1);

/// Returns the response time limit for a world with this `latency`, in which disruptions justify this `delay`.
pub fn bound(latency: Duration, delay: Duration) -> Duration {
    latency.saturating_add(delay).saturating_mul(STEPS).saturating_add(GIVES_UP_AFTER)
}

/// Returns whether no error is tolerated: there was no disruption, and the world is too fast for a timeout.
pub fn is_quiet(latency: Duration, delay: Duration) -> bool {
    delay.is_zero() && bound(latency, delay) < Duration::from_millis(TIMEOUT_MS as u64)
}

#[cfg(test)]
mod tests {
    use norn_clients::check::OUTAGE;

    use super::*;

    const FAST: Duration = Duration::from_millis(300);

    #[test]
    fn a_delay_widens_the_bound_and_an_outage_lifts_it() {
        assert_eq!(bound(FAST, Duration::ZERO).as_millis(), 1_900);
        assert_eq!(bound(FAST, FAST).as_millis(), 2_800);
        assert!(bound(FAST, OUTAGE) >= OUTAGE);
    }

    #[test]
    fn neither_a_disrupted_nor_a_slow_world_is_quiet_period() {
        assert!(is_quiet(FAST, Duration::ZERO));
        assert!(!is_quiet(FAST, FAST));
        assert!(!is_quiet(10 * FAST, Duration::ZERO));
    }
}
