//! The kinds of findings, and the explanation and the fix for each cause. Pure.

use std::fmt;

use clap::ValueEnum;
use norn_protocol::ErrorCode;
use serde::Serialize;

use super::evidence::Evidence;
use super::traffic::Outcome;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum FindingKind {
    /// A record was written again after an error or a lost response
    Duplicated,
    /// An acknowledged record is not in the log
    Lost,
    /// A transaction was neither committed nor aborted
    OpenTransaction,
    /// A committed transaction lacks a record that was sent in it
    PartialTransaction,
    /// A retry landed behind a later record with the same key
    Reordered,
    /// A group committed past a record that it never received
    Skipped,
    /// A record was sent, but was neither acknowledged nor written
    Unwritten,
}

impl fmt::Display for FindingKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().expect("every kind has a name");
        f.write_str(value.get_name())
    }
}

/// What the history shows about a violation. An [`Outcome`] is that of the attempt that failed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Cause {
    RetryWithoutIdempotence(Outcome),
    RetryWithNewSequence(Outcome),
    RepeatedTransaction,
    /// Acknowledged records were sent again, with a failure in between.
    RepeatedAfterFailure,
    /// Equal records were written after a consumer had fetched records a second time.
    Reprocessed,
    /// Another batch had the same producer id, epoch and sequence number.
    ReusedSequence,
    LeaderOnly,
    TooFewReplicas,
    UnexplainedLoss,
    Overtaken(Outcome),
    /// KafkaJS sent several requests for one key, and a fault may have changed their order before any relay saw them.
    ConcurrentSends,
    CommittedWithout(Outcome),
    NoAcks,
    GaveUp(Outcome),
    CommittedAhead,
    RestartedAtEnd,
    Jumped,
    /// Two groups passed a record that was fetched once, by a client id of both.
    SharedClientId,
    NotEnded,
}

impl Cause {
    pub fn kind(self) -> FindingKind {
        match self {
            Cause::RetryWithoutIdempotence(_)
            | Cause::RetryWithNewSequence(_)
            | Cause::RepeatedTransaction
            | Cause::RepeatedAfterFailure
            | Cause::Reprocessed => FindingKind::Duplicated,
            Cause::ReusedSequence | Cause::LeaderOnly | Cause::TooFewReplicas | Cause::UnexplainedLoss => {
                FindingKind::Lost
            }
            Cause::Overtaken(_) | Cause::ConcurrentSends => FindingKind::Reordered,
            Cause::CommittedWithout(_) => FindingKind::PartialTransaction,
            Cause::NoAcks | Cause::GaveUp(_) => FindingKind::Unwritten,
            Cause::CommittedAhead | Cause::RestartedAtEnd | Cause::Jumped | Cause::SharedClientId => {
                FindingKind::Skipped
            }
            Cause::NotEnded => FindingKind::OpenTransaction,
        }
    }

    /// Whether a current transaction, or a record that awaits its retry, has the same history.
    pub fn may_be_pending(self) -> bool {
        match self {
            Cause::GaveUp(outcome) => !outcome.is_final_error(),
            Cause::NotEnded => true,
            _ => false,
        }
    }

    /// Describes the history. A failure that has neither an error code nor a fault as evidence is called unknown.
    pub fn explanation(self, evidence: Option<Evidence>) -> String {
        let history = self.history();
        if evidence.is_none() && self.needs_fault() {
            format!("{history} The cause is unknown: no injected fault explains it.")
        } else {
            history
        }
    }

    fn needs_fault(self) -> bool {
        match self {
            Cause::RetryWithoutIdempotence(outcome)
            | Cause::RetryWithNewSequence(outcome)
            | Cause::Overtaken(outcome)
            | Cause::CommittedWithout(outcome)
            | Cause::GaveUp(outcome) => outcome == Outcome::Unanswered,
            Cause::RepeatedTransaction | Cause::UnexplainedLoss | Cause::NoAcks => true,
            _ => false,
        }
    }

    fn history(self) -> String {
        let text = match self {
            Cause::RetryWithoutIdempotence(outcome) => {
                return format!(
                    "A write {}, and a producer without idempotence wrote the records again.",
                    failure(outcome)
                );
            }
            Cause::RetryWithNewSequence(outcome) => {
                return format!(
                    "A write {}, and the records were sent again with a new producer id, epoch or sequence number.",
                    failure(outcome)
                );
            }
            Cause::Overtaken(outcome) => {
                return format!(
                    "A write {}, and its retry landed behind records that were sent later.",
                    failure(outcome)
                );
            }
            Cause::CommittedWithout(outcome) => {
                return format!(
                    "A write {}, and its transaction was committed without the records.",
                    failure(outcome)
                );
            }
            Cause::GaveUp(outcome) => return format!("The producer's last attempt {}.", failure(outcome)),
            Cause::RepeatedTransaction => {
                "A transaction committed without a confirmation to its producer, which then wrote the records again."
            }
            Cause::RepeatedAfterFailure => {
                "Equal records were written again after a failure, and never otherwise."
            }
            Cause::Reprocessed => {
                "Equal records were written again after a consumer had fetched records a second time."
            }
            Cause::ReusedSequence => {
                "The producer used a sequence number twice, so the broker took new records for a retry and dropped them."
            }
            Cause::ConcurrentSends => {
                "KafkaJS connects and retries for each send separately, so after a fault concurrent sends can change places unseen."
            }
            Cause::LeaderOnly => {
                "With acks=1 the leader acknowledged the records, and was replaced before a follower had them."
            }
            Cause::TooFewReplicas => {
                "The records were acknowledged with acks=all, but the next leader does not have them."
            }
            Cause::UnexplainedLoss => {
                "The records were acknowledged, but the log does not have them at their offsets."
            }
            Cause::NoAcks => "The records were sent with acks=0, and are not in the log.",
            Cause::CommittedAhead => "The group committed an offset beyond the records that it had fetched.",
            Cause::RestartedAtEnd => {
                "Before the group's first commit, a consumer looked up a later offset and continued there."
            }
            Cause::Jumped => "A consumer of the group continued at a later offset, and committed from there.",
            Cause::SharedClientId => {
                "Several groups committed past records that their shared client id fetched only once."
            }
            Cause::NotEnded => {
                "The transaction was neither committed nor aborted. It blocks read_committed consumers until it times out."
            }
        };
        text.to_owned()
    }

    pub fn fix(self) -> &'static str {
        match self {
            Cause::RetryWithoutIdempotence(_) => {
                "Set enable.idempotence=true, and leave retries to the client."
            }
            Cause::RetryWithNewSequence(_) | Cause::RepeatedAfterFailure => {
                "Idempotence covers only a client's own retries. Use transactions, or let consumers drop duplicates by an id."
            }
            Cause::RepeatedTransaction => {
                "Retry the commit until its result is known, or resume from offsets that the transaction commits."
            }
            Cause::Reprocessed => {
                "Write the results and commit the offsets in one transaction, or let consumers drop duplicates by an id."
            }
            Cause::ReusedSequence => {
                "This is a bug of the client library. With KafkaJS, await each send before the next."
            }
            Cause::LeaderOnly | Cause::NoAcks => "Set acks=all and enable.idempotence=true.",
            Cause::TooFewReplicas => {
                "Use three replicas, min.insync.replicas=2 and unclean.leader.election.enable=false."
            }
            Cause::UnexplainedLoss => "Check acks and the topic's replicas.",
            Cause::Overtaken(_) => {
                "Set enable.idempotence=true and leave retries to the client, or await each send before the next of its key."
            }
            Cause::ConcurrentSends => {
                "Await each send before the next of its key. If you do so already, the order holds."
            }
            Cause::CommittedWithout(_) => {
                "Await the result of each send before the commit, and abort if one has failed."
            }
            Cause::GaveUp(outcome) if outcome.is_final_error() => {
                "Check the result of each send. A retry gets the same error: change the record or the settings."
            }
            Cause::GaveUp(_) => {
                "Check the result of each send, leave time for retries (delivery.timeout.ms), and flush before the end."
            }
            Cause::CommittedAhead => {
                "Commit the offset of the last processed record plus one, for its own partition."
            }
            Cause::RestartedAtEnd => {
                "Set auto.offset.reset=earliest, or commit the starting position on assignment."
            }
            Cause::Jumped => "Check the consumer's seeks, and set auto.offset.reset=earliest.",
            Cause::SharedClientId => {
                "Give each group its own client.id, so that the report can tell which one skipped them."
            }
            Cause::NotEnded => {
                "Abort the transaction after an error. After a fatal one, initialise a new producer with the same id."
            }
        }
    }
}

fn failure(outcome: Outcome) -> String {
    match outcome {
        Outcome::Rejected { code } => match ErrorCode::try_from_code(code) {
            Some(error) => format!("was rejected with {error:?}"),
            None => format!("was rejected with error {code}"),
        },
        Outcome::Unanswered => "got no response".to_owned(),
        Outcome::Acknowledged => "was acknowledged for an aborted transaction".to_owned(),
    }
}
