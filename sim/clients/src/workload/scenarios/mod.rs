//! `conformance`: scripts whose every step has one right outcome. They run after the faults, against brokers that have been through
//! them, and cover what a random workload cannot judge: invalid requests, limits that are reached, and things that expire.

mod connections;
mod expiry;
mod groups;
mod records;
mod session;
mod settings;
mod topics;
mod unsupported;

use std::net::SocketAddr;

use norn_env::seeded::Stream;
use serde::{Deserialize, Serialize};
use session::{Session, Stop};

use super::WorldShape;

/// The probability that a world runs a certain scenario.
const DRAWN: f64 = 0.15;
/// The same for one that only reads the metadata, and so depends little on its world.
const LOOKUPS_DRAWN: f64 = 0.05;

/// A script; the function that [`Scenario::run`] calls describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Scenario {
    InvalidTopics,
    InvalidSettings,
    LayeredSettings,
    InvalidMembers,
    InvalidRecords,
    UnsupportedFeatures,
    ProducerExpiry,
    OffsetExpiry,
    SegmentExpiry,
    ConnectionLimit,
    IdleConnection,
    SlowRequests,
    TopicLookups,
}

impl Scenario {
    /// Selects some of the scenarios. Two need a setting whose default would have them wait for ten minutes.
    pub fn draw(rng: &Stream, shape: &WorldShape) -> Vec<Self> {
        let mut all = vec![
            Self::InvalidTopics,
            Self::InvalidSettings,
            Self::LayeredSettings,
            Self::InvalidMembers,
            Self::InvalidRecords,
            Self::UnsupportedFeatures,
            Self::ProducerExpiry,
            Self::ConnectionLimit,
            Self::SlowRequests,
        ];
        all.extend(shape.settings.get(expiry::CHECK_INTERVAL).map(|_| Self::OffsetExpiry));
        all.extend(shape.settings.get(connections::IDLE_MAX).map(|_| Self::IdleConnection));
        all.push(Self::SegmentExpiry);
        all.retain(|_| rng.chance(DRAWN));
        all.extend(rng.chance(LOOKUPS_DRAWN).then_some(Self::TopicLookups));
        all
    }

    /// Runs the script, and returns the first wrong outcome. A leader that moves meanwhile ends it without one.
    pub async fn run(self, seed: u64, bootstrap: Vec<SocketAddr>) -> Option<String> {
        let session = &mut Session::open(seed, format!("{self:?}"), bootstrap).await;
        let outcome = match self {
            Self::InvalidTopics => topics::invalid(session).await,
            Self::InvalidSettings => settings::invalid(session).await,
            Self::LayeredSettings => settings::layered(session).await,
            Self::InvalidMembers => groups::invalid(session).await,
            Self::InvalidRecords => records::invalid(session).await,
            Self::UnsupportedFeatures => unsupported::features(session).await,
            Self::ProducerExpiry => expiry::producers(session).await,
            Self::OffsetExpiry => expiry::offsets(session).await,
            Self::SegmentExpiry => expiry::segments(session).await,
            Self::ConnectionLimit => connections::limit(session).await,
            Self::IdleConnection => connections::idle(session).await,
            Self::SlowRequests => connections::slow_requests(session).await,
            Self::TopicLookups => topics::lookups(session).await,
        };
        session.restore_defaults().await;
        match outcome.err()? {
            Stop::LeaderMoved => None,
            Stop::Wrong(detail) => Some(format!("{self:?}: {detail}")),
        }
    }
}
