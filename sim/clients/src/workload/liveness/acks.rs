//! The producers that measure how long a partition goes without an acknowledgement. They find a new leader as librdkafka does.

use std::time::Duration;

use norn_env::clock;

use super::failure::{Cause, Failure};
use super::session::Session;
use crate::check::TopicPartition;
use crate::workload::errors::REQUEST_TIMED_OUT;

const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// Six producers at full speed would take a third of a seed's run time.
const PAUSE_STEP: Duration = Duration::from_millis(25);
/// How long a client keeps reconnecting to an unreachable leader before it refreshes its metadata again. A client that is told the
/// former leader after a failure stalls for this long.
const REFRESH_PAUSE: Duration = Duration::from_secs(1);
/// A Metadata response that takes longer than this may have been correct when the broker sent it.
const PROMPT_RESPONSE: Duration = Duration::from_millis(5);

/// The pause after an acknowledgement. It differs between the partitions.
pub(super) fn pause(tp: &TopicPartition) -> Duration {
    PAUSE_STEP * (tp.partition.unsigned_abs() + 1)
}

/// Produces a batch until it is acknowledged, and passes each failure to `note`.
pub(super) async fn produce(session: &mut Session, tp: &TopicPartition, note: impl Fn(Failure)) {
    let mut refreshed_at = None;
    let mut was_rejected = false;
    loop {
        let sent = clock::now();
        if session.cluster.topic(&tp.topic).is_none() {
            refreshed_at = Some(sent);
        }
        let Err(failure) = session.produce(tp).await else { return };

        // A broker that is shutting down rejects records before the other brokers know its successor, and exits once they do.
        let is_overtaken = was_rejected && clock::now() > sent + PROMPT_RESPONSE;
        let keeps_leader = match failure.cause {
            Cause::UnreachableLeader(_) => {
                !is_overtaken && refreshed_at.is_some_and(|at| sent < at + REFRESH_PAUSE)
            }
            // Real clients retry this error without asking who leads.
            Cause::ErrorCode(REQUEST_TIMED_OUT) => true,
            _ => false,
        };
        was_rejected = !keeps_leader && failure.error_code().is_some();
        if !keeps_leader {
            session.forget_leaders();
        }
        note(failure);
        clock::sleep(RETRY_PAUSE).await;
    }
}
