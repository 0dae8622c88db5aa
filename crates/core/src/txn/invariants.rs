//! What the answer to a request promises, and how the state of a transactional id may change. Only debug builds check this.

use norn_protocol::ErrorCode;

use super::rules::Verdict;
use super::state::LAST_EPOCH;
use super::{Aborts, Note, Request, State, Transaction};
use crate::Millis;

/// Checks the verdict on a request, which has turned the state `former` into `next`.
pub(super) fn check_decision(
    former: Option<&Transaction>,
    request: &Request,
    verdict: Result<Verdict, ErrorCode>,
    next: Option<&Transaction>,
) {
    let check = |holds: bool, rule: &str| {
        assert!(holds, "{rule}: {request:?} gets {verdict:?}\n{former:?}\n{next:?}")
    };
    let is_stored = matches!(verdict, Ok(Verdict::Changed | Verdict::AbortsFirst));
    check(is_stored || former == next, "each change is stored");
    let Some((former, next)) = former.zip(next) else { return };
    if !is_stored && verdict != Ok(Verdict::Unchanged) {
        return;
    }

    let owner = former.owner();
    let is_ongoing = next.state == State::Ongoing;
    match request {
        Request::Init { timeout_ms, expected } => {
            let is_repeated = expected.is_some_and(|expected| expected != owner);
            check(!is_repeated || *expected == former.previous, "a fenced producer gets no epoch");
            check(next.previous == *expected, "only the client that has asked may repeat its request");
            if verdict == Ok(Verdict::AbortsFirst) {
                check(former.state == State::Ongoing, "only an ongoing transaction is aborted");
            } else {
                check(next.state == State::Empty && next.timeout_ms == *timeout_ms, "a new epoch is unused");
                check((next.owner() == owner) == is_repeated, "each request raises the epoch once");
            }
        }
        Request::Add { producer, partitions, is_version_2 } => {
            check(*producer == owner && next.owner() == owner, "only the owner adds partitions");
            let has_all = partitions.iter().all(|partition| next.partitions.contains(partition));
            check(is_ongoing && has_all, "each added partition will get a marker");
            check(!is_stored || next.is_version_2 == *is_version_2, "the protocol version is stored");
        }
        Request::Verify { producer, partition } => {
            check(*producer == owner, "only the owner writes");
            check(is_ongoing && next.partitions.contains(partition), "a verified write will get a marker");
        }
        Request::End { producer, is_commit, is_version_2 } => {
            check(next.state.is_commit() == Some(*is_commit), "only the decided outcome is confirmed");
            check(!is_stored || *producer == owner, "only the owner ends a transaction");
            if *is_version_2 {
                check(next.previous == Some(*producer), "a request that has ended an epoch may be repeated");
                check(!is_stored || next.is_version_2, "the protocol version is stored");
            } else {
                check(is_stored, "without an epoch of its own, only a write proves an outcome");
                check(next.owner() == owner, "the first protocol version keeps its epoch");
            }
        }
        Request::Abort { producer } => {
            let is_meant = former.state == State::Ongoing && former.producer == *producer;
            check(is_stored == is_meant, "a leader aborts exactly the transaction that it names");
        }
    }
}

/// Checks a state that is about to be written with this note, at the time `wall`.
pub(super) fn check_change(
    former: Option<&Transaction>,
    next: &Transaction,
    note: Option<Note>,
    wall: Millis,
) {
    let check = |holds: bool, rule: &str| assert!(holds, "{rule}\n{former:?}\n{next:?}");
    check(next.updated_at == wall, "the next coordinator counts the expiry from the last change");
    let Some(former) = former else { return };
    let was_ongoing = former.state == State::Ongoing;
    if next.state.is_open() {
        let began = if was_ongoing { former.started_at } else { wall };
        check(next.started_at == began, "the next coordinator counts the timeout from the beginning");
        check(next.timeout_ms == former.timeout_ms, "only InitProducerId sets the timeout");
    }
    if next.state == State::Ongoing {
        check(was_ongoing || next.previous.is_none(), "the use of an epoch fences the one before");
        check(!was_ongoing || next.partitions.len() > former.partitions.len(), "a repeat writes nothing");
    }
    check(was_ongoing || next.state != State::PrepareCommit, "only an ongoing transaction commits");

    let is_forced = matches!(note, Some(Note::TimedOut | Note::Fenced));
    check(!is_forced || next.state == State::PrepareAbort, "the coordinator itself only aborts");
    if is_forced || (next.state.is_prepared() && next.is_version_2) {
        check(
            next.producer.epoch.0 == former.producer.epoch.0.saturating_add(1),
            "markers fence late writes",
        );
        check(next.owner().epoch <= LAST_EPOCH, "an epoch remains for the next markers");
    }
    check(
        next.owner().id == former.owner().id || former.producer.epoch >= LAST_EPOCH,
        "a producer id is used up to its last epoch",
    );

    if next.state == State::PrepareAbort {
        for partition in next.partitions.iter() {
            check(next.aborts.last_in(partition) >= former.producer.epoch, "each abort is remembered");
        }
    } else {
        let kept = if next.producer.id == former.owner().id { former.aborts } else { Aborts::NONE };
        check(next.aborts == kept, "the known aborts last as long as their producer id");
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::{ProducerEpoch, ProducerId};

    use super::*;
    use crate::txn::Producer;

    const PRODUCER: Producer = Producer { id: ProducerId(1), epoch: ProducerEpoch(4) };

    fn ongoing() -> Transaction {
        Transaction { state: State::Ongoing, ..Transaction::empty(PRODUCER, None, 1000, Millis(7)) }
    }

    #[test]
    #[should_panic = "markers fence late writes"]
    fn a_timeout_that_keeps_the_epoch_is_noticed() {
        let aborted = Transaction { state: State::PrepareAbort, ..ongoing() };
        check_change(Some(&ongoing()), &aborted, Some(Note::TimedOut), Millis(7));
    }

    #[test]
    #[should_panic = "only the owner adds partitions"]
    fn the_success_of_a_fenced_producer_is_noticed() {
        let producer = Producer { epoch: ProducerEpoch(3), ..PRODUCER };
        let request = Request::Add { producer, partitions: vec![], is_version_2: false };
        check_decision(Some(&ongoing()), &request, Ok(Verdict::Unchanged), Some(&ongoing()));
    }
}
