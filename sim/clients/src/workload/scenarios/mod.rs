//! `conformance`: scripted scenarios in which every step has one correct outcome. They run after the faults, against the same
//! brokers. They cover what a random workload cannot check: invalid requests, limits, and expiry.

mod connections;
mod expiry;
mod fetches;
mod followers;
mod groups;
mod pipelining;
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
/// The probability for a scenario whose outcome hardly depends on the simulated cluster.
const SELDOM_DRAWN: f64 = 0.05;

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
    ChangedSubscription,
    FetchShares,
    LargestBatch,
    FollowerInRack,
    PipelinedRequests,
    Recompression,
}

impl Scenario {
    /// Selects some of the scenarios that the world permits. A new row at the end leaves the selection of the others as it is.
    pub fn draw(rng: &Stream, shape: &WorldShape) -> Vec<Self> {
        let has = |setting| shape.settings.contains_key(setting);
        let all = [
            (Self::InvalidTopics, DRAWN, true),
            (Self::InvalidSettings, DRAWN, true),
            (Self::LayeredSettings, DRAWN, true),
            (Self::InvalidMembers, DRAWN, true),
            (Self::InvalidRecords, DRAWN, true),
            (Self::UnsupportedFeatures, DRAWN, true),
            (Self::ProducerExpiry, DRAWN, true),
            (Self::ConnectionLimit, DRAWN, true),
            (Self::SlowRequests, DRAWN, true),
            // With the defaults of their settings, these two would wait for ten minutes.
            (Self::OffsetExpiry, DRAWN, has(expiry::CHECK_INTERVAL)),
            (Self::IdleConnection, DRAWN, has(connections::IDLE_MAX)),
            (Self::SegmentExpiry, DRAWN, true),
            (Self::TopicLookups, SELDOM_DRAWN, true),
            (Self::ChangedSubscription, SELDOM_DRAWN, true),
            (Self::FetchShares, DRAWN, true),
            (Self::LargestBatch, 1.0, shape.has_fast_network && !has("socket.request.max.bytes")),
            (Self::FollowerInRack, 0.5, has(super::racks::SELECTOR.0)),
            (Self::PipelinedRequests, 0.4, true),
            (Self::Recompression, DRAWN, true),
        ];
        let drawn =
            all.into_iter().filter(|(_, probability, is_possible)| *is_possible && rng.chance(*probability));
        drawn.map(|(scenario, ..)| scenario).collect()
    }

    /// Runs the script, and describes the first wrong outcome. If a leader moves meanwhile, the script ends without a finding.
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
            Self::ChangedSubscription => groups::changed_subscription(session).await,
            Self::FetchShares => fetches::shares(session).await,
            Self::LargestBatch => fetches::largest_batch(session).await,
            Self::FollowerInRack => followers::in_rack(session).await,
            Self::PipelinedRequests => pipelining::in_order(session).await,
            Self::Recompression => records::recompression(session).await,
        };
        session.restore_defaults().await;
        match outcome.err()? {
            Stop::LeaderMoved => None,
            Stop::Wrong(detail) => Some(format!("{self:?}: {detail}")),
        }
    }
}
