//! The client of one scenario: it has a new topic, and sends all requests to one broker.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::protocol::Request;
use norn_env::clock;
use norn_env::seeded::Stream;

use crate::client::{CallError, Cluster, ErrorCodes};
use crate::workload::errors::TOPIC_ALREADY_EXISTS;
use crate::workload::requests::{self, BROKER, Resource};

/// The longest time that a healthy cluster takes to propagate a change to all nodes.
pub const KNOWN_WITHIN: Duration = Duration::from_secs(2);
/// The configuration resource for the defaults of all brokers.
pub const CLUSTER: Resource<'static> = (BROKER, "");

/// Why a scenario ends early.
pub enum Stop {
    /// The leader or coordinator has moved. Preferred leaders may be elected at any time.
    LeaderMoved,
    Wrong(String),
}

impl From<CallError> for Stop {
    fn from(error: CallError) -> Self {
        Self::Wrong(format!("a request to a healthy broker failed: {error}"))
    }
}

/// Ends the scenario with this finding unless the condition holds.
pub fn ensure(condition: bool, otherwise: impl Into<String>) -> Result<(), Stop> {
    if condition { Ok(()) } else { Err(Stop::Wrong(otherwise.into())) }
}

pub struct Session {
    /// The name of the scenario's topic, which has two partitions, and of its group.
    pub name: String,
    pub cluster: Cluster,
    bootstrap: Vec<SocketAddr>,
    /// The index of the broker that gets the requests. At first it is the leader of partition 0.
    pub broker: usize,
    /// The defaults of the cluster that the scenario has changed.
    changed: Vec<&'static str>,
}

fn client(bootstrap: &[SocketAddr], rng: Stream) -> Cluster {
    Cluster::unrecorded("scenario", bootstrap, 10_000, rng)
}

impl Session {
    pub async fn open(seed: u64, name: String, bootstrap: Vec<SocketAddr>) -> Self {
        let cluster = client(&bootstrap, Stream::detached(seed, &name));
        let request = requests::create(requests::topic(&name, 2));
        let mut session = Self { name, cluster, bootstrap, broker: 0, changed: vec![] };
        let exists = |error| matches!(error, 0 | TOPIC_ALREADY_EXISTS);
        while !session.call(4, &request).await.is_ok_and(|response| exists(response.topics[0].error_code)) {
            // Some hosts do not run a broker.
            session.broker = (session.broker + 1) % session.bootstrap.len();
            session.cluster.pause().await;
        }
        clock::sleep(KNOWN_WITHIN).await;
        session.broker = session.cluster.leader(&session.name, 0).await.0.broker();
        session
    }

    /// The address of the broker that gets the requests.
    pub fn address(&self) -> SocketAddr {
        self.bootstrap[self.broker]
    }

    /// Another client on this host, with a connection to the broker.
    pub async fn other_client(&self) -> Result<Cluster, CallError> {
        let mut other = client(&self.bootstrap, self.cluster.rng().clone());
        other.connect(self.address()).await?;
        Ok(other)
    }

    /// Sends further requests to the coordinator of the scenario's group.
    pub async fn use_coordinator(&mut self) {
        self.broker = self.cluster.coordinator(&self.name).await.broker();
        clock::sleep(KNOWN_WITHIN).await;
    }

    pub async fn call<R: Request + 'static>(
        &mut self,
        version: i16,
        request: &R,
    ) -> Result<R::Response, CallError> {
        let connection = self.cluster.connect(self.address()).await?;
        Ok(self.cluster.call_at(&connection, version, request).await?.0)
    }

    /// Sends a request about one item, whose response must have the `expected` error, or none.
    pub async fn expect<R: Request<Response: ErrorCodes> + Debug + 'static>(
        &mut self,
        expected: Option<ResponseError>,
        versioned_request: (i16, R),
    ) -> Result<R::Response, Stop> {
        let (version, request) = versioned_request;
        let response = self.call(version, &request).await?;
        let code = response.error_codes()[0];
        self.expect_code(expected, code, &request).await?;
        Ok(response)
    }

    /// Checks an error code in the response to this request.
    pub async fn expect_code(
        &mut self,
        expected: Option<ResponseError>,
        code: i16,
        request: &impl Debug,
    ) -> Result<(), Stop> {
        match ResponseError::try_from_code(code) {
            error if error == expected => Ok(()),
            Some(error) if self.has_moved(error).await => Err(Stop::LeaderMoved),
            error => Err(Stop::Wrong(format!(
                "the error is {error:?}, not {expected:?}, for {:.600}",
                format!("{request:?}")
            ))),
        }
    }

    /// Whether the error says that another broker leads or coordinates, and one really does.
    async fn has_moved(&mut self, error: ResponseError) -> bool {
        clock::sleep(KNOWN_WITHIN).await;
        self.cluster.forget(&self.name);
        let now = match error {
            ResponseError::NotLeaderOrFollower => self.cluster.leader(&self.name, 0).await.0,
            ResponseError::NotCoordinator | ResponseError::CoordinatorNotAvailable => {
                self.cluster.coordinator(&self.name).await
            }
            _ => return false,
        };
        now.broker() != self.broker
    }

    /// Sets or removes a setting, and waits until that has its effect.
    pub async fn set(
        &mut self,
        resource: Resource<'_>,
        name: &'static str,
        value: Option<&str>,
    ) -> Result<(), Stop> {
        if resource == CLUSTER {
            self.changed.push(name);
        }
        self.expect(None, (1, requests::set(resource, name, value))).await?;
        clock::sleep(KNOWN_WITHIN).await;
        Ok(())
    }

    /// The value of a setting, as the broker describes it.
    pub async fn setting(
        &mut self,
        resource: Resource<'_>,
        name: &'static str,
    ) -> Result<Option<String>, Stop> {
        let response = self.expect(None, (4, requests::describe(resource, name))).await?;
        Ok(response.results[0].configs.first().and_then(|config| config.value.as_deref()).map(str::to_owned))
    }

    /// One of the broker's own settings, in milliseconds.
    pub async fn duration(&mut self, name: &'static str) -> Result<Duration, Stop> {
        let value = self.setting((BROKER, &(self.broker + 1).to_string()), name).await?;
        let ms = value.and_then(|value| value.parse().ok());
        ms.map(Duration::from_millis).ok_or_else(|| Stop::Wrong(format!("{name} is not described")))
    }

    /// Removes the defaults that the scenario has set, which would disturb later checks.
    pub async fn restore_defaults(&mut self) {
        for name in std::mem::take(&mut self.changed) {
            while self.set(CLUSTER, name, None).await.is_err() {
                self.cluster.pause().await;
            }
        }
    }
}
