//! Decides when a node whose log is lost may begin anew under another id. Until then it changes nothing on its disk: without a
//! quorum, its own files or a copy of them may be the operator's only remedy.

use super::{Action, Founding, HelloLog, LogAtStart};

/// The fewest voters among which the others are a majority without one of them.
const VOTERS_MIN: usize = 3;

impl Founding {
    /// What a node without its log has to do. `None` while it waits for answers, and for any other node.
    pub(super) fn renewal(&self) -> Option<Action> {
        if self.log != LogAtStart::Missing {
            return None;
        }
        if self.stated.contains(&self.own.node) && self.stated.len() < VOTERS_MIN {
            return Some(Action::LogMissing);
        }
        // A node that never completed a start has nothing to keep, and the others may need it to found their cluster.
        let may_renew = self.own.cluster_id.is_none() || self.has_other_majority();
        may_renew.then_some(Action::RenewDirectory)
    }

    /// Whether a majority of the newest voters has answered, each with the log that it votes with.
    pub(super) fn has_other_majority(&self) -> bool {
        let Some(newest) = self.newest_of_others() else { return false };
        let with_log =
            self.answers.values().flatten().filter(|hello| matches!(hello.log, HelloLog::Founded(_)));
        let raft_ids = with_log.filter_map(|hello| newest.raft_id(hello.from.node, hello.from.directory));
        let answered = raft_ids.filter(|raft_id| newest.is_voter(*raft_id)).count();
        let voters = newest.voters().count();
        2 * answered > voters
    }
}
