//! Decides how a request or a timeout changes the state of a transactional id. A rule changes the state only if its result says
//! so.

use std::sync::Arc;

use norn_protocol::types::{ErrorCode, ProducerEpoch, ProducerId};

use super::aborts::Aborts;
use super::config::TxnConfig;
use super::event::Request;
use super::state::{LAST_EPOCH, Producer, State, TopicPartition, Transaction};
use crate::Millis;

/// The version of the transaction protocol (KIP-890).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Protocol {
    V1,
    V2,
}

/// The inputs of the rules, besides the state.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts {
    pub wall: Millis,
    /// An unused producer id.
    pub fresh_id: Option<ProducerId>,
    pub first_epoch: ProducerEpoch,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The request succeeds without a change.
    Unchanged,
    /// The request succeeds once the changed state is committed.
    Changed,
    /// The open transaction is aborted. The request is decided again after the markers.
    AbortsFirst,
    /// The request is decided again after the markers of the prepared transaction.
    AwaitsMarkers,
    /// The request is decided again with a fresh producer id.
    NeedsId,
}

/// The checks that need no state.
pub(super) fn validate(id: &str, request: &Request, config: &TxnConfig) -> Result<(), ErrorCode> {
    // The length of a record's key has 16 bits.
    if id.is_empty() || id.len() > i16::MAX as usize {
        return Err(ErrorCode::InvalidRequest);
    }
    match request {
        Request::Init { timeout_ms, .. }
            if *timeout_ms <= 0 || *timeout_ms as u128 > config.timeout_max.as_millis() =>
        {
            Err(ErrorCode::InvalidTransactionTimeout)
        }
        _ => Ok(()),
    }
}

/// Applies a request to the state of its id, which is `None` if the id is unknown.
pub(super) fn decide(
    state: &mut Option<Transaction>,
    request: &Request,
    facts: Facts,
) -> Result<Verdict, ErrorCode> {
    let Some(txn) = state.as_mut() else {
        let Request::Init { timeout_ms, expected } = *request else {
            return Err(ErrorCode::InvalidProducerIdMapping);
        };
        let Some(id) = facts.fresh_id else { return Ok(Verdict::NeedsId) };
        let producer = Producer { id, epoch: facts.first_epoch };
        // A client whose id has expired names the producer that it had.
        let empty = Transaction::empty(producer, expected, timeout_ms, facts.wall);
        *state = Some(Transaction { aborts: Aborts::NONE, ..empty });
        return Ok(Verdict::Changed);
    };
    match *request {
        Request::Init { timeout_ms, expected } => init(txn, timeout_ms, expected, facts),
        Request::Add { producer, ref partitions, is_version_2 } => {
            check_owner(txn, producer)?;
            Ok(add(txn, partitions, is_version_2, facts.wall))
        }
        Request::Verify { producer, ref partition } => {
            check_owner(txn, producer)?;
            if txn.state == State::Ongoing && txn.partitions.contains(partition) {
                Ok(Verdict::Unchanged)
            } else {
                Err(ErrorCode::TransactionAbortable)
            }
        }
        Request::End { producer, is_commit, is_version_2: false } => {
            end_version_1(txn, producer, is_commit, facts.wall)
        }
        Request::End { producer, is_commit, is_version_2: true } => {
            end_version_2(txn, producer, is_commit, facts)
        }
        Request::Abort { producer } if txn.state == State::Ongoing && txn.producer == producer => {
            Ok(time_out(txn, facts))
        }
        Request::Abort { .. } => Ok(Verdict::Unchanged),
    }
}

/// Aborts a transaction that has lasted too long. The higher epoch fences its late writes. Its client may still get that epoch.
pub(super) fn time_out(txn: &mut Transaction, facts: Facts) -> Verdict {
    let producer = txn.producer;
    if !raise_for_markers(txn, Some(producer), facts) {
        return Verdict::NeedsId;
    }
    prepare(txn, producer.epoch, State::PrepareAbort, Protocol::V1, facts.wall);
    Verdict::Changed
}

fn check_owner(txn: &Transaction, producer: Producer) -> Result<(), ErrorCode> {
    let known = [Some(txn.owner()), Some(txn.producer), txn.previous];
    if producer == txn.owner() {
        Ok(())
    } else if known.iter().flatten().any(|known| known.id == producer.id) {
        Err(ErrorCode::ProducerFenced)
    } else {
        Err(ErrorCode::InvalidProducerIdMapping)
    }
}

fn init(
    txn: &mut Transaction,
    timeout_ms: i32,
    expected: Option<Producer>,
    facts: Facts,
) -> Result<Verdict, ErrorCode> {
    let owner = txn.owner();
    let is_behind = expected.is_some_and(|expected| expected != owner);
    if is_behind && expected != txn.previous {
        return Err(ErrorCode::ProducerFenced);
    }
    if txn.state.is_prepared() {
        return Ok(Verdict::AwaitsMarkers);
    }
    if txn.state == State::Ongoing {
        if !raise_for_markers(txn, expected, facts) {
            return Ok(Verdict::NeedsId);
        }
        prepare(txn, owner.epoch, State::PrepareAbort, Protocol::V1, facts.wall);
        return Ok(Verdict::AbortsFirst);
    }

    let producer = match facts.fresh_id {
        // The client has missed an epoch that nobody has used.
        _ if is_behind => owner,
        _ if owner.epoch < LAST_EPOCH => Producer { id: owner.id, epoch: ProducerEpoch(owner.epoch.0 + 1) },
        Some(id) => Producer { id, epoch: ProducerEpoch(0) },
        None => return Ok(Verdict::NeedsId),
    };
    let aborts = if producer.id == owner.id { txn.aborts } else { Aborts::NONE };
    *txn = Transaction { aborts, ..Transaction::empty(producer, expected, timeout_ms, facts.wall) };
    Ok(Verdict::Changed)
}

fn add(txn: &mut Transaction, partitions: &[TopicPartition], is_version_2: bool, wall: Millis) -> Verdict {
    if txn.state.is_prepared() {
        return Verdict::AwaitsMarkers;
    }
    if txn.state != State::Ongoing {
        txn.state = State::Ongoing;
        txn.started_at = wall;
        txn.previous = None;
    } else if partitions.iter().all(|partition| txn.partitions.contains(partition)) {
        return Verdict::Unchanged;
    }
    Arc::make_mut(&mut txn.partitions).extend(partitions.iter().cloned());
    txn.updated_at = wall;
    txn.is_version_2 = is_version_2;
    Verdict::Changed
}

fn end_version_1(
    txn: &mut Transaction,
    producer: Producer,
    is_commit: bool,
    wall: Millis,
) -> Result<Verdict, ErrorCode> {
    check_owner(txn, producer)?;
    if txn.state == State::Ongoing {
        prepare(txn, producer.epoch, prepared(is_commit), Protocol::V1, wall);
        Ok(Verdict::Changed)
    } else if txn.state.is_commit() != Some(is_commit) {
        Err(ErrorCode::InvalidTxnState)
    } else if txn.state.is_prepared() {
        Ok(Verdict::AwaitsMarkers)
    } else {
        // The request may be for a later transaction, which only a newer coordinator knows. A write proves that there is none.
        txn.updated_at = wall;
        Ok(Verdict::Changed)
    }
}

fn end_version_2(
    txn: &mut Transaction,
    producer: Producer,
    is_commit: bool,
    facts: Facts,
) -> Result<Verdict, ErrorCode> {
    if txn.previous == Some(producer) {
        return match txn.state.is_commit() {
            Some(decided) if decided == is_commit => Ok(Verdict::Unchanged),
            Some(_) if txn.is_version_2 => Err(ErrorCode::InvalidTxnState),
            // The coordinator has aborted the transaction. Kafka Streams recovers from this error.
            _ => Err(ErrorCode::ProducerFenced),
        };
    }
    check_owner(txn, producer)?;
    if txn.state.is_prepared() {
        return Ok(Verdict::AwaitsMarkers);
    }

    let has_begun = txn.state == State::Ongoing;
    // An abort is always valid: the client cannot know whether a write has added its partition, or still will.
    if is_commit && !has_begun {
        return Err(ErrorCode::InvalidTxnState);
    }
    if !raise_for_markers(txn, Some(producer), facts) {
        return Ok(Verdict::NeedsId);
    }
    if !has_begun {
        txn.started_at = facts.wall;
    }
    prepare(txn, producer.epoch, prepared(is_commit), Protocol::V2, facts.wall);
    Ok(Verdict::Changed)
}

/// Raises the epoch, so that the markers fence the transaction's own epoch. After the last epoch, the producer continues with a
/// new id. Returns false, without a change, if no new id is available.
fn raise_for_markers(txn: &mut Transaction, previous: Option<Producer>, facts: Facts) -> bool {
    if txn.producer.epoch >= LAST_EPOCH {
        let Some(id) = facts.fresh_id else { return false };
        txn.next_id = Some(id);
    }
    txn.producer.epoch = ProducerEpoch(txn.producer.epoch.0.saturating_add(1));
    txn.previous = previous;
    true
}

/// Decides the outcome of the transaction whose batches have `epoch`.
fn prepare(txn: &mut Transaction, epoch: ProducerEpoch, state: State, protocol: Protocol, wall: Millis) {
    if state == State::PrepareAbort {
        txn.aborts.note(epoch, &txn.partitions);
    }
    txn.state = state;
    txn.updated_at = wall;
    txn.is_version_2 = protocol == Protocol::V2;
}

fn prepared(is_commit: bool) -> State {
    if is_commit { State::PrepareCommit } else { State::PrepareAbort }
}
