//! Invariants of the responses to requests, and of how the state of a transactional id may change. Only debug builds check them.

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
            check(!is_repeated || *expected == former.previous, "a fenced producer must not get a new epoch");
            check(next.previous == *expected, "only the client that sent InitProducerId may retry it");
            if verdict == Ok(Verdict::AbortsFirst) {
                check(former.state == State::Ongoing, "only an ongoing transaction is aborted");
            } else {
                check(
                    next.state == State::Empty && next.timeout_ms == *timeout_ms,
                    "a new producer epoch must start in the state Empty with the requested timeout",
                );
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
            check(*producer == owner, "only the current producer id and epoch may write to the transaction");
            check(is_ongoing && next.partitions.contains(partition), "a verified write will get a marker");
        }
        Request::End { producer, is_commit, is_version_2 } => {
            check(next.state.is_commit() == Some(*is_commit), "only the decided outcome is confirmed");
            check(
                !is_stored || *producer == owner,
                "only the current producer id and epoch may end the transaction",
            );
            if *is_version_2 {
                check(
                    next.previous == Some(*producer),
                    "an EndTxn that raises the epoch must keep the previous epoch for retries",
                );
                check(!is_stored || next.is_version_2, "the protocol version is stored");
            } else {
                check(
                    is_stored,
                    "this EndTxn cannot be recognized as a retry by its epoch, so it must write a record",
                );
                check(
                    next.owner() == owner,
                    "EndTxn must not raise the epoch in transaction protocol version 1",
                );
            }
        }
        Request::Abort { producer } => {
            let is_meant = former.state == State::Ongoing && former.producer == *producer;
            check(
                is_stored == is_meant,
                "a partition leader's request must abort exactly the transaction that it names",
            );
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
    check(
        next.updated_at == wall,
        "a change must store its time, from which the next coordinator counts the expiration",
    );
    let Some(former) = former else { return };
    let was_ongoing = former.state == State::Ongoing;
    if next.state.is_open() {
        let began = if was_ongoing { former.started_at } else { wall };
        check(
            next.started_at == began,
            "a transaction must store its start time, from which the next coordinator counts the timeout",
        );
        check(next.timeout_ms == former.timeout_ms, "only InitProducerId sets the timeout");
    }
    if next.state == State::Ongoing {
        check(
            was_ongoing || next.previous.is_none(),
            "starting a transaction in a new epoch must fence the previous epoch",
        );
        check(
            !was_ongoing || next.partitions.len() > former.partitions.len(),
            "a retried request must not write a record",
        );
    }
    check(was_ongoing || next.state != State::PrepareCommit, "only an ongoing transaction commits");

    let is_forced = matches!(note, Some(Note::TimedOut | Note::Fenced));
    check(
        !is_forced || next.state == State::PrepareAbort,
        "a timeout or fencing may only abort a transaction",
    );
    if is_forced || (next.state.is_prepared() && next.is_version_2) {
        check(
            next.producer.epoch.0 == former.producer.epoch.0.saturating_add(1),
            "markers fence late writes",
        );
        check(
            next.owner().epoch <= LAST_EPOCH,
            "the producer epoch must leave one higher epoch for the next markers",
        );
    }
    check(
        next.owner().id == former.owner().id || former.producer.epoch >= LAST_EPOCH,
        "a producer id may be replaced only when its epochs are exhausted",
    );

    if next.state == State::PrepareAbort {
        for partition in next.partitions.iter() {
            check(
                next.aborts.last_in(partition) >= former.producer.epoch,
                "each abort must be recorded for its partitions",
            );
        }
    } else {
        let kept = if next.producer.id == former.owner().id { former.aborts } else { Aborts::NONE };
        check(next.aborts == kept, "the recorded aborts must be kept exactly as long as the producer id");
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
