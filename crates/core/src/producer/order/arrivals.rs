//! Tracks which idempotent producers have been sending to this broker since a leader election.
//!
//! A new leader makes an unknown producer retry once, since its previous batch may be in flight to the former leader. That retry
//! is risky: if only some partitions of a request fail, KafkaJS reuses the sequence numbers of the others, and loses records. So
//! a producer is exempt if it has kept sending to this broker since the election, for longer than a request can stay in flight.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use norn_protocol::types::ProducerId;

use super::Predecessor;

/// The default `request.timeout.ms` of Kafka's clients.
const IN_FLIGHT_MAX: Duration = Duration::from_secs(30);
/// `producer.id.expiration.ms` must cover the clients' `delivery.timeout.ms`, which by default lasts for four requests.
const REQUESTS_PER_EXPIRATION: u32 = 4;
/// The maximum number of producers in one generation of the table. An evicted producer only loses its exemption for a while.
const GENERATION_MAX: usize = 16_384;

/// When each recent producer has sent requests to this broker, on any connection.
#[derive(Debug, Default)]
pub struct Arrivals {
    current: BTreeMap<ProducerId, Seen>,
    previous: BTreeMap<ProducerId, Seen>,
}

#[derive(Clone, Copy, Debug)]
struct Seen {
    first: Instant,
    last: Instant,
}

impl Arrivals {
    /// Records a producer's request. Returns the knowledge of the batches that it has sent before.
    pub fn note(&mut self, producer: ProducerId, now: Instant, id_expiration: Duration) -> Predecessor {
        let earlier = self.current.get(&producer).or_else(|| self.previous.get(&producer)).copied();
        let first = earlier.map_or(now, |seen| seen.first);
        self.current.insert(producer, Seen { first, last: now });
        if self.current.len() >= GENERATION_MAX {
            self.previous = std::mem::take(&mut self.current);
        }

        let Some(earlier) = earlier else { return Predecessor::Unknown };
        let in_flight = IN_FLIGHT_MAX.min(id_expiration / REQUESTS_PER_EXPIRATION);
        if now < earlier.first + in_flight {
            return Predecessor::Unknown;
        }
        Predecessor::NotInFlight { elected_by: earlier.last.min(now - in_flight) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::some_instant;
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    fn follows(elected_by: Instant) -> Predecessor {
        Predecessor::NotInFlight { elected_by }
    }

    #[test]
    fn a_producer_follows_the_leaders_from_before_its_last_request_and_a_request_timeout() {
        let start = some_instant();
        let at = |second| start + Duration::from_secs(second);
        let mut arrivals = Arrivals::default();
        let followed = [0, 29, 40, 500].map(|second| arrivals.note(ProducerId(1), at(second), DAY));
        assert_eq!(followed, [Predecessor::Unknown, Predecessor::Unknown, follows(at(10)), follows(at(40))]);
        assert_eq!(arrivals.note(ProducerId(2), at(500), DAY), Predecessor::Unknown);
        assert_eq!(arrivals.note(ProducerId(2), at(502), Duration::from_secs(8)), follows(at(500)));
    }

    #[test]
    fn short_lived_producers_do_not_displace_an_active_one() {
        let start = some_instant();
        let later = start + IN_FLIGHT_MAX;
        let mut arrivals = Arrivals::default();
        arrivals.note(ProducerId(0), start, DAY);
        for id in 1..3 * GENERATION_MAX as i64 {
            arrivals.note(ProducerId(id), later, DAY);
            if id % 1000 == 0 {
                assert_eq!(arrivals.note(ProducerId(0), later, DAY), follows(start));
            }
        }
        assert!(arrivals.current.len() + arrivals.previous.len() <= 2 * GENERATION_MAX);
    }
}
