//! Linearizable reads by Raft's ReadIndex (Raft dissertation, section 6.4).
//!
//! Reads that arrive together share one request to the leader. raft-rs drops requests silently: while the leader has
//! no committed entry of its term, when it is deposed, and while no leader is known. So each request is repeated
//! until its reads time out. Its context has the node's id, its incarnation and a counter, so that no late response
//! to another request, even from before a restart, is taken for its own.
//!
//! Each transmission has a context of its own. raft-rs would queue a finished context again, and a late heartbeat response for its
//! first copy would then confirm all reads before it in the queue, even on a deposed leader (etcd-io/raft#397).

use super::{Action, Token};
use crate::error::ReadError;
use crate::storage::Storage;
use raft::{RawNode, ReadState};
use std::collections::BTreeMap;

/// Ticks after which an unanswered request is repeated.
pub(super) const REPEAT_TICKS: u64 = 2;
/// The most unanswered requests. Beyond this number, new reads gather for the next request.
const REQUESTS_MAX: usize = 16;

/// A ReadIndex request, with the reads that share it.
#[derive(Debug, Default)]
pub(super) struct ReadIndexRequest {
    /// The callers, with the tick at which each read times out.
    pub readers: Vec<(Token, u64)>,
    /// The leader's commit index, once it has responded.
    pub index: Option<u64>,
    /// The tick at which the request was last sent; `None` if it has to be sent now.
    pub sent_at: Option<u64>,
    /// How often the request was sent. The response to any transmission counts, since all were sent after its reads began.
    pub transmissions: u64,
}

/// The linearizable reads that one node has not answered yet.
#[derive(Debug)]
pub(super) struct Reads {
    raft_id: u64,
    incarnation: u64,
    counter: u64,
    pub requests: BTreeMap<u64, ReadIndexRequest>,
    /// Reads for the next request.
    pub gathering: Vec<(Token, u64)>,
}

impl Reads {
    pub fn new(raft_id: u64, incarnation: u64) -> Reads {
        Reads { raft_id, incarnation, counter: 0, requests: BTreeMap::new(), gathering: vec![] }
    }

    pub fn add(&mut self, token: Token, deadline: u64) {
        self.gathering.push((token, deadline));
    }

    /// Repeats every unanswered request, since the leader may have changed.
    pub fn repeat_all(&mut self) {
        for request in self.requests.values_mut() {
            request.sent_at = None;
        }
    }

    /// Fails the reads that have timed out.
    pub fn expire(&mut self, now: u64, actions: &mut Vec<Action>) {
        let mut expire = |readers: &mut Vec<(Token, u64)>| {
            for (token, _) in readers.extract_if(.., |(_, deadline)| *deadline <= now) {
                actions.push(Action::RespondToRead(token, Err(ReadError::DeadlineExceeded)));
            }
        };
        expire(&mut self.gathering);
        for request in self.requests.values_mut() {
            expire(&mut request.readers);
        }
        self.requests.retain(|_, request| !request.readers.is_empty());
    }

    /// Sends new requests, and repeats unanswered ones that are due.
    pub fn send_requests(&mut self, now: u64, node: &mut RawNode<Storage>) {
        if !self.gathering.is_empty() && self.requests.len() < REQUESTS_MAX {
            self.counter += 1;
            let readers = std::mem::take(&mut self.gathering);
            self.requests.insert(self.counter, ReadIndexRequest { readers, ..ReadIndexRequest::default() });
        }
        for (counter, request) in &mut self.requests {
            let due = request.sent_at.is_none_or(|sent_at| now >= sent_at + REPEAT_TICKS);
            if request.index.is_none() && due {
                request.sent_at = Some(now);
                request.transmissions += 1;
                node.read_index(context(&[self.raft_id, self.incarnation, *counter, request.transmissions]));
            }
        }
    }

    /// Handles the leader's responses.
    pub fn answered(&mut self, states: Vec<ReadState>) {
        for state in states {
            let Some(counter) = counter(self.raft_id, self.incarnation, &state.request_ctx) else { continue };
            if let Some(request) = self.requests.get_mut(&counter) {
                request.index.get_or_insert(state.index);
            }
        }
    }

    /// Answers the reads that waited for the state machine to apply this index.
    pub fn applied(&mut self, applied: u64, actions: &mut Vec<Action>) {
        let is_applied = |index: u64| index <= applied;
        for (_, request) in self.requests.extract_if(.., |_, request| request.index.is_some_and(is_applied)) {
            for (token, _) in request.readers {
                actions.push(Action::RespondToRead(token, Ok(applied)));
            }
        }
    }
}

fn context(parts: &[u64]) -> Vec<u8> {
    parts.iter().flat_map(|part| part.to_le_bytes()).collect()
}

/// The counter in a context, if this incarnation of this node has sent it.
fn counter(raft_id: u64, incarnation: u64, context: &[u8]) -> Option<u64> {
    let rest = context.strip_prefix(&self::context(&[raft_id, incarnation])[..])?;
    rest.first_chunk().copied().map(u64::from_le_bytes)
}
