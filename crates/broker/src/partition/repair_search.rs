//! One search of the other replicas for the records that are corrupt here.

use norn_core::repair::Search;
use norn_env::{
    budget::Permit,
    clock::{self, Duration},
    task,
};
use norn_log::{LogView, Replacement};
use norn_protocol::types::{NodeId, Offset, TopicId};
use tracing::debug;

use crate::controller::Controller;

/// Pause before replicas that do not answer are asked again.
const ASK_PAUSE: Duration = Duration::from_millis(100);
/// Records that take longer to validate than other tasks should wait.
const VALIDATED_AT_ONCE: usize = 1 << 20;

/// How a search ended.
pub(super) enum SearchEnd {
    /// The records at this offset are valid, or no longer in the log.
    Valid(Offset),
    Found(Box<Repair>),
    /// No other replica has them, or can be asked.
    Missing(Offset),
    /// The leader has not provided them, and may have them. Their range begins at `first`.
    NotProvided {
        offset: Offset,
        first: Offset,
        has_answered: bool,
    },
    PauseOver,
}

/// Valid records for corrupt ones.
#[derive(Debug)]
pub(super) struct Repair {
    /// The offset that was searched for.
    pub offset: Offset,
    pub replacement: Replacement,
    pub source: NodeId,
    /// For the memory of the records.
    pub _permit: Permit,
}

pub(super) async fn run(
    controller: Controller,
    (topic, index): (TopicId, i32),
    log: LogView,
    search: Search,
) -> SearchEnd {
    let Search { offset, replicas, leader, deadline } = search;
    let range = match log.corrupt_range(offset).await {
        Ok(Some(range)) => range,
        Ok(None) => return SearchEnd::Valid(offset),
        Err(error) => {
            debug!(%offset, "cannot search for corrupt records: {error}");
            return SearchEnd::Missing(offset);
        }
    };
    // The others may have deleted what precedes the log start within its batch.
    let from = range.first.max(log.start);
    let (mut unanswered, mut leader_has_others) = (replicas, false);
    loop {
        for node in std::mem::take(&mut unanswered) {
            let Some((batches, permit)) = controller.read_replica(node, topic, index, from).await else {
                unanswered.push(node);
                continue;
            };
            let is_long = batches.len() > VALIDATED_AT_ONCE;
            if let Some(replacement) = task::compute(is_long, || log.replacement(&range, &batches)) {
                let repair = Repair { offset, replacement, source: node, _permit: permit };
                return SearchEnd::Found(Box::new(repair));
            }
            leader_has_others |= Some(node) == leader && !batches.is_empty();
        }
        let is_leader_silent = leader.is_some_and(|leader| unanswered.contains(&leader));
        if leader_has_others || is_leader_silent && clock::now() >= deadline {
            return SearchEnd::NotProvided { offset, first: range.first, has_answered: leader_has_others };
        }
        if unanswered.is_empty() || clock::now() >= deadline {
            return SearchEnd::Missing(offset);
        }
        task::wait(|| "the replicas of corrupt records to answer".into(), clock::sleep(ASK_PAUSE)).await;
    }
}
