//! Faults at a single step of the broker's code. A link fault delays or drops all messages on the link, but some bugs need one
//! request to be late while all others are on time.

use std::time::Duration;

use norn_env::clock;
use norn_env::sim::probes::{self, FailRule};
use norn_env::sim::{NetCtl, Stream};

use super::Fault;
use super::injector::FaultInjector;

/// A `fail_point!` of the broker, and the faults that suit it.
pub struct FailPoint {
    pub name: &'static str,
    /// The possible percentages of passes through the fail point at which the fault triggers.
    percents: &'static [u32],
    /// The maximum number of triggers of one fault, and the longest duration of each.
    count: u64,
    delay_ms: u64,
}

/// A leader sends each high watermark only once per connection, so this fault ends by resetting the connections.
pub const NO_HIGH_WATERMARK: &str = "followers get no high watermark";
/// While the cleaner pauses, the log may be truncated, repaired or deleted, or lose its oldest segments.
pub const LATE_SWAP: &str = "cleaner pauses before a swap";
pub const RESIGNS: &str = "leader resigns";
pub const STEPS_DOWN: &str = "quorum leader steps down";
const SOME: &[u32] = &[20, 50, 90];

/// The fail points that any world may draw. A large sweep must reach each.
pub const FAIL_POINTS: [FailPoint; 11] = [
    FailPoint { name: "AlterPartition is lost", percents: SOME, count: 100, delay_ms: 200 },
    FailPoint { name: "call is late", percents: SOME, count: 100, delay_ms: 1_500 },
    FailPoint { name: LATE_SWAP, percents: SOME, count: 100, delay_ms: 2_000 },
    FailPoint { name: "controller is slow", percents: SOME, count: 4, delay_ms: 4_000 },
    FailPoint { name: "coordinator has a short timeout", percents: SOME, count: 100, delay_ms: 400 },
    FailPoint { name: NO_HIGH_WATERMARK, percents: &[100], count: 10_000, delay_ms: 0 },
    FailPoint { name: "forwarded request is late", percents: SOME, count: 100, delay_ms: 4_000 },
    FailPoint { name: RESIGNS, percents: SOME, count: 24, delay_ms: 500 },
    FailPoint { name: "order to truncate is late", percents: SOME, count: 100, delay_ms: 1_000 },
    FailPoint { name: STEPS_DOWN, percents: &[5, 10], count: 4, delay_ms: 0 },
    FailPoint { name: "snapshot is lost", percents: SOME, count: 3, delay_ms: 300 },
];

/// The fail points that only worlds with transactions can reach. Only those worlds enable them.
pub const OF_TRANSACTIONS: [FailPoint; 2] = [
    FailPoint { name: "marker is late", percents: SOME, count: 20, delay_ms: 1_500 },
    FailPoint { name: "verification is late", percents: &[90], count: 50, delay_ms: 400 },
];

/// The fail points that only worlds with a mirror reach. They delay no client.
pub const OF_MIRRORS: [FailPoint; 2] = [
    FailPoint { name: "mirror append is late", percents: SOME, count: 50, delay_ms: 2_500 },
    FailPoint { name: "mirror round is late", percents: &[50, 90], count: 10, delay_ms: 4_000 },
];

/// A leader has uploaded a manifest, and may be replaced before it requests the commit.
pub const LATE_COMMIT: FailPoint =
    FailPoint { name: "tier commit is late", percents: SOME, count: 100, delay_ms: 3_000 };

/// The fail points of all tables.
pub fn all() -> impl Iterator<Item = FailPoint> {
    FAIL_POINTS.into_iter().chain(OF_TRANSACTIONS).chain([LATE_COMMIT]).chain(OF_MIRRORS)
}

/// A fault at the fail point with this name.
pub fn draw(name: &str, rng: &Stream, broker: usize, for_ms: u64) -> Fault {
    let FailPoint { percents, count, delay_ms, .. } =
        all().find(|point| point.name == name).expect("the tables list each fail point");
    let percent = *rng.pick(percents);
    Fault::FailPoint { broker, point: name.to_owned(), percent, count, delay_ms, for_ms }
}

impl FaultInjector {
    pub(super) async fn fail_point(&self, fault: &Fault) {
        let Fault::FailPoint { broker, ref point, percent, count, delay_ms, for_ms } = *fault else { return };
        self.announce(fault);
        let until = self.after_ms(for_ms);
        let rule = probes::add_fail_rule(FailRule {
            node: self.brokers[broker].key,
            point: point.clone(),
            probability: f64::from(percent) / 100.0,
            count,
            delay_max: Duration::from_millis(delay_ms),
            until,
        });
        clock::sleep_until(until).await;
        if probes::strikes_left(rule) == count {
            return;
        }
        self.count(fault);
        if point == NO_HIGH_WATERMARK {
            let own = self.brokers[broker].key;
            let others = self.brokers.iter().filter(|other| other.key != own);
            for other in others {
                NetCtl::current().reset_connections(own, Some(other.key));
            }
        }
    }
}
