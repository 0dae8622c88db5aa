//! The context that one step of the coordinator passes to a transactional id: the time, the settings, and the list of actions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use norn_protocol::types::LeaderEpoch;

use super::action::{Action, Note, Response};
use super::config::TxnConfig;
use super::records::Record;
use crate::Millis;
use crate::group::{AppendToken, Slot};

/// The id or the search that waits for the outcome of an append.
#[derive(Debug)]
pub(super) enum Appender {
    Id(Arc<str>),
    /// The response to `Event::FindOpen`.
    Search(Slot),
}

/// The pending appends whose result is awaited.
#[derive(Debug, Default)]
pub(super) struct Appends {
    pub pending: BTreeMap<AppendToken, Appender>,
    next_token: u64,
}

pub(super) struct StepContext<'a> {
    pub now: Instant,
    pub wall: Millis,
    pub config: TxnConfig,
    pub coordinator_epoch: LeaderEpoch,
    pub appends: &'a mut Appends,
    pub actions: &'a mut Vec<Action>,
}

impl StepContext<'_> {
    pub fn append(&mut self, records: Vec<Record>, appender: Option<Appender>) {
        let token = AppendToken(self.appends.next_token);
        self.appends.next_token += 1;
        if let Some(appender) = appender {
            self.appends.pending.insert(token, appender);
        }
        self.actions.push(Action::Append { token, records });
    }

    pub fn reply(&mut self, slot: Slot, response: Response) {
        self.actions.push(Action::Reply { slot, response });
    }

    pub fn note(&mut self, id: &Arc<str>, note: Note) {
        self.actions.push(Action::Note { id: id.clone(), note });
    }
}
