//! Sends a request to a coordinator or a leader, and repeats it after temporary errors.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;

use kafka_protocol::ResponseError::{self, *};
use kafka_protocol::messages::{ApiKey, FindCoordinatorRequest};
use kafka_protocol::protocol::Request;
use uuid::Uuid;

use crate::check::{Event, Span, TopicPartition};
use crate::client::{Connection, ErrorCodes};
use crate::workload::Role;
use crate::workload::actor::Actor;
use crate::workload::errors::*;
use crate::workload::requests::{OF_GROUP, OF_TRANSACTION};
use crate::workload::txn_plan::{TIMEOUT_MS_MAX, TxnRole};

/// The attempt count for a request that is retried until it gets a final response.
pub const ALWAYS: u32 = u32::MAX;
/// The last version of Produce that names topics.
const PRODUCE_BY_NAME: i16 = 12;

/// The destination of a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum To {
    Group(Arc<str>),
    Transactions(Arc<str>),
    Leader(TopicPartition),
}

/// A response without an error. `span` is that of the last attempt.
pub struct TimedResponse<T> {
    pub response: T,
    pub span: Span,
    pub broker: usize,
}

/// Sends the transactional requests of one client, and caches its coordinators.
#[derive(Default)]
pub struct Caller {
    coordinators: BTreeMap<To, SocketAddr>,
    /// Whether an attempt of the last request may have taken effect without a successful response, or may still do so.
    pub was_uncertain: bool,
    /// Whether an attempt of the last request may still take effect.
    pub has_stray: bool,
}

impl Caller {
    /// Sends the request until it succeeds or gets a final error. After the last attempt, the error is REQUEST_TIMED_OUT. `build` gets a
    /// version in `versions`, and the topic's id.
    pub async fn ask<R: Request<Response: ErrorCodes> + 'static>(
        &mut self,
        actor: &mut Actor,
        to: &To,
        attempts: u32,
        versions: RangeInclusive<i16>,
        build: impl Fn(i16, Uuid) -> R,
    ) -> Result<TimedResponse<R::Response>, i16> {
        self.was_uncertain = false;
        self.has_stray = false;
        for _ in 0..attempts {
            let (connection, topic_id) = self.connect(actor, to).await?;
            let version = version::<R>(actor, &connection, &versions, topic_id)?;
            let request = build(version, topic_id);
            let answered = actor.cluster.call_at(&connection, version, &request).await.ok();
            let error = answered.as_ref().map_or(REQUEST_TIMED_OUT, |(response, _)| response.first_error());
            if error == 0
                && let Some((response, span)) = answered
            {
                actor.cluster.worked();
                return Ok(TimedResponse { response, span, broker: connection.broker() });
            }
            if !fits_version(R::KEY, version, error) {
                actor.unexpected(format!(
                    "version {version} of API {} fences a producer with error {error}",
                    R::KEY
                ));
            }
            match ResponseError::try_from_code(error) {
                Some(ConcurrentTransactions | CoordinatorLoadInProgress) => {}
                _ if connection.has_lost_response() => self.was_uncertain = true,
                Some(CoordinatorNotAvailable | NotCoordinator | NetworkException) => self.lose(actor, to),
                _ if passes(error) => self.lose(actor, to),
                _ => return Err(refusal(actor, R::KEY, error)),
            }
            actor.cluster.pause().await;
        }
        Err(REQUEST_TIMED_OUT)
    }

    fn lose(&mut self, actor: &mut Actor, to: &To) {
        self.was_uncertain = true;
        self.has_stray = true;
        match to {
            To::Leader(tp) => actor.cluster.forget(&tp.topic),
            _ => {
                self.coordinators.remove(to);
            }
        }
    }

    /// The connection to the broker, and the topic's id. Retries until it is known, unless the cluster has no transactions.
    pub async fn connect(&mut self, actor: &mut Actor, to: &To) -> Result<(Arc<Connection>, Uuid), i16> {
        let key = match to {
            To::Leader(tp) => return Ok(actor.cluster.leader(&tp.topic, tp.partition).await),
            To::Group(group) => (OF_GROUP, &**group),
            To::Transactions(id) => (OF_TRANSACTION, &**id),
        };
        loop {
            let addr = match self.coordinators.remove(to) {
                None => find_coordinator(actor, key).await?,
                known => known,
            };
            if let Some(addr) = addr
                && let Ok(connection) = actor.cluster.connect(addr).await
            {
                self.coordinators.insert(to.clone(), addr);
                return Ok((connection, Uuid::nil()));
            }
            actor.cluster.pause().await;
        }
    }
}

/// Selects a version among `versions`.
pub fn version<R: Request>(
    actor: &Actor,
    connection: &Connection,
    versions: &RangeInclusive<i16>,
    topic_id: Uuid,
) -> Result<i16, i16> {
    let lacks_id = R::KEY == ApiKey::Produce as i16 && topic_id.is_nil();
    let ceiling = if lacks_id { PRODUCE_BY_NAME.min(*versions.end()) } else { *versions.end() };
    match actor.cluster.version::<R>(connection, *versions.start()) {
        Ok(version) => Ok(version.min(ceiling)),
        Err(_) => Err(refusal(actor, R::KEY, UNSUPPORTED_VERSION)),
    }
}

async fn find_coordinator(actor: &mut Actor, key: (i8, &str)) -> Result<Option<SocketAddr>, i16> {
    let (key_type, name) = key;
    match actor.cluster.find_coordinator(key_type, name, 1).await {
        Err(UNSUPPORTED_VERSION | TRANSACTIONAL_ID_AUTHORIZATION_FAILED) => {
            Err(refusal(actor, FindCoordinatorRequest::KEY, UNSUPPORTED_VERSION))
        }
        found => Ok(found.ok().flatten()),
    }
}

/// Whether an error fits the request's version. A coordinator's PRODUCER_FENCED has replaced INVALID_PRODUCER_EPOCH (KIP-588).
fn fits_version(key: i16, version: i16, error: i16) -> bool {
    let fenced_since = match ApiKey::try_from(key) {
        Ok(ApiKey::AddPartitionsToTxn | ApiKey::AddOffsetsToTxn | ApiKey::EndTxn) => 2,
        Ok(ApiKey::InitProducerId) => 4,
        _ => return true,
    };
    let unfit = if version < fenced_since { ProducerFenced } else { InvalidProducerEpoch };
    error != unfit.code()
}

/// Returns a final error code, and records a finding if no transactional client should ever get it.
fn refusal(actor: &Actor, key: i16, error: i16) -> i16 {
    let is_possible = match ResponseError::try_from_code(error) {
        Some(InvalidProducerEpoch | ProducerFenced | InvalidProducerIdMapping) => true,
        Some(InvalidTxnState | TransactionAbortable | TransactionalIdNotFound | UnstableOffsetCommit) => true,
        Some(OutOfOrderSequenceNumber | DuplicateSequenceNumber | UnknownProducerId) => true,
        Some(IllegalGeneration | UnknownMemberId | RebalanceInProgress) => true,
        // A coordinator rejects state that exceeds its topic's `max.message.bytes`, but always completes a transaction that it
        // has accepted.
        Some(UnknownServerError) => {
            key != ApiKey::EndTxn as i16
                && actor.has_met(
                    |event| matches!(event, Event::SettingSent { name, .. } if name == "max.message.bytes"),
                )
        }
        Some(InvalidTransactionTimeout) => {
            matches!(&actor.me.role, Role::Transactional(TxnRole::Write(plan)) if plan.timeout_ms > TIMEOUT_MS_MAX)
        }
        _ => false,
    };
    if !is_possible {
        let api = ApiKey::try_from(key).map_or(String::new(), |api| format!("{api:?}"));
        actor.unexpected(format!("{api} of a transaction was answered with error {error}"));
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_version_has_one_error_for_a_fenced_producer() {
        let fits = |error: ResponseError| {
            [1, 2].map(|version| fits_version(ApiKey::EndTxn as i16, version, error.code()))
        };
        assert_eq!(fits(InvalidProducerEpoch), [true, false]);
        assert_eq!(fits(ProducerFenced), [false, true]);
        assert_eq!(fits(InvalidTxnState), [true, true]);
    }
}
