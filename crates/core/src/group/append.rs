//! Appends whose outcome is pending: their records, the replies that wait for them, and the follow-up actions.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use norn_protocol::ErrorCode;

use super::action::Response;
use super::event::{AppendToken, Protocol, Slot};
use super::records::Record;
use super::transaction::TransactionWrite;

/// An append whose outcome is pending.
#[derive(Debug)]
pub(super) struct PendingAppend {
    pub(super) records: Vec<Record>,
    /// Sent when the records are committed. `None` once the request was answered at its deadline.
    pub(super) reply: Option<(Slot, Response)>,
    pub(super) follow_up: FollowUp,
    outcome: Option<Result<(), ErrorCode>>,
}

/// The action that the coordinator takes once the result of an append is known.
#[derive(Debug)]
pub(super) enum FollowUp {
    /// Nothing beyond the reply and the offsets.
    Nothing,
    /// The offsets become pending, or the marker ends the pending ones of its producer.
    Transaction(TransactionWrite),
    /// The members that have synced get these assignments, and the group becomes Stable.
    Assignment { group: Arc<str>, assignments: BTreeMap<Arc<str>, Bytes> },
    /// The static member that rejoined gets its new id.
    StaticMember { group: Arc<str>, replaced: Box<Replaced> },
    /// The next batch of the deleted group's tombstones follows. After the last one, the group is removed.
    GroupDeleted { group: Arc<str>, is_last: bool },
    /// The cleanup continues. A vacant group whose last offsets were removed is removed too.
    Cleaned { expires: bool, vacant: Option<Arc<str>> },
    /// A consumer or share group commits or rolls back its changes, and appends the next ones.
    Staged { group: Arc<str> },
}

impl FollowUp {
    pub(super) fn transaction(&self) -> Option<TransactionWrite> {
        match self {
            FollowUp::Transaction(write) => Some(*write),
            _ => None,
        }
    }
}

/// The state of a static member before it rejoined, to be restored if its new id cannot be written.
#[derive(Debug)]
pub(super) struct Replaced {
    pub(super) generation: i32,
    pub(super) new_id: Arc<str>,
    pub(super) old_id: Arc<str>,
    /// The leader before, which may be this member under its old id.
    pub(super) leader: Option<Arc<str>>,
    pub(super) protocols: Vec<Protocol>,
    pub(super) session_timeout_ms: i32,
    pub(super) rebalance_timeout_ms: i32,
}

/// All pending appends, in the order of the log.
#[derive(Debug, Default)]
pub(super) struct Appends {
    pending: BTreeMap<AppendToken, PendingAppend>,
    next_token: u64,
}

impl Appends {
    pub(super) fn push(
        &mut self,
        records: Vec<Record>,
        reply: Option<(Slot, Response)>,
        follow_up: FollowUp,
    ) -> AppendToken {
        let token = AppendToken(self.next_token);
        self.next_token += 1;
        self.pending.insert(token, PendingAppend { records, reply, follow_up, outcome: None });
        token
    }

    pub(super) fn count(&self) -> usize {
        self.pending.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&AppendToken, &PendingAppend)> {
        self.pending.iter()
    }

    pub(super) fn get(&self, token: AppendToken) -> Option<&PendingAppend> {
        self.pending.get(&token)
    }

    pub(super) fn get_mut(&mut self, token: AppendToken) -> Option<&mut PendingAppend> {
        self.pending.get_mut(&token)
    }

    /// Updates later replacements of a static member after the append of `failed` was rejected. If they fail too, they then
    /// restore the state from before `failed`.
    pub(super) fn rebase_replacements(&mut self, failed: &Replaced) {
        for append in self.pending.values_mut() {
            if let FollowUp::StaticMember { replaced, .. } = &mut append.follow_up
                && replaced.old_id == failed.new_id
            {
                replaced.old_id = failed.old_id.clone();
                replaced.leader = failed.leader.clone();
                replaced.protocols = failed.protocols.clone();
                replaced.session_timeout_ms = failed.session_timeout_ms;
                replaced.rebalance_timeout_ms = failed.rebalance_timeout_ms;
            }
        }
    }

    /// Stores the outcome of an append. Unknown and repeated tokens are ignored.
    pub(super) fn ended(&mut self, token: AppendToken, outcome: Result<(), ErrorCode>) {
        if let Some(append) = self.pending.get_mut(&token) {
            append.outcome.get_or_insert(outcome);
        }
    }

    /// The next append to complete, after the outcome of `reported` has arrived. A rejected append completes at once.
    /// Committed ones complete in the order of the log, whatever the order of their outcomes, so that an older offset
    /// never replaces a newer one.
    pub(super) fn next_ended(
        &mut self,
        reported: AppendToken,
    ) -> Option<(AppendToken, PendingAppend, Result<(), ErrorCode>)> {
        let rejected = |append: &PendingAppend| matches!(append.outcome, Some(Err(_)));
        let token = match self.pending.get(&reported) {
            Some(append) if rejected(append) => reported,
            _ => *self.pending.first_key_value()?.0,
        };
        let outcome = self.pending.get(&token)?.outcome?;
        let append = self.pending.remove(&token)?;
        Some((token, append, outcome))
    }

    /// All pending appends, as the coordinator is unloaded.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = PendingAppend> + use<> {
        std::mem::take(&mut self.pending).into_values()
    }
}
