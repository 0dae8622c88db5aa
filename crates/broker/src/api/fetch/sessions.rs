//! Fetch sessions (KIP-227): the broker remembers a client's partitions, so that requests and responses contain only
//! changes.

use std::sync::Arc;

use norn_env::{budget::Permit, clock::Duration, rand, sync::Mutex};
use norn_protocol::ErrorCode;

use super::subscription::Subscriptions;
use crate::api::{
    Client,
    common::partitions::sessions::{Kind, Lease, Sessions},
};

/// The maximum number of sessions per connection. A client uses one session, so any others have been abandoned.
const SESSIONS_MAX: usize = 8;

/// The memory of a session is reserved in steps of this size, so that most changes need no new permit.
const STEP_BYTES: usize = 8 << 10;

/// A fetch session. Only the request that has the session's lease locks it.
pub(crate) type Shared = Arc<Mutex<FetchSession>>;

pub(crate) type FetchSessions = Sessions<Shared>;

impl Kind for Shared {
    type Id = i32;

    /// This timeout is longer than a client's reconnect backoff.
    const ORPHAN_TIMEOUT: Duration = Duration::from_secs(60);

    /// Drops the cached permissions. ACLs may name hosts, so a permission is valid for only one connection.
    fn change_connection(&mut self) {
        self.lock().subscriptions.check_all();
    }
}

/// Gives the session an id, and closes the oldest of this connection if it has too many. `None` if no slot is free
/// (`max.incremental.fetch.session.cache.slots`), or no memory. The session then serves one request, as in Kafka.
pub(super) fn open(
    table: &Arc<FetchSessions>,
    client: &Arc<Client>,
    session: &Shared,
) -> Option<Lease<Shared>> {
    let mut opened = client.fetch_sessions.lock();
    opened.retain(|id| table.contains(client, *id));
    if opened.len() >= SESSIONS_MAX {
        table.close(client, opened.pop_front()?);
    }

    if !reserve(table, session) {
        return None;
    }

    let id = loop {
        let id = 1 + rand::below(i32::MAX as u64 - 1) as i32;
        if !table.contains(client, id) {
            break id;
        }
    };
    let Ok(lease) = table.open(client, id, session.clone()) else {
        session.lock().memory = None;
        return None;
    };
    opened.push_back(id);
    session.lock().id = id;
    Some(lease)
}

/// Reserves the memory for the session's current partitions. Returns false if the table has too little.
pub(super) fn reserve(table: &FetchSessions, session: &Shared) -> bool {
    let mut session = session.lock();
    let bytes = (session.subscriptions.bytes() / STEP_BYTES + 1) * STEP_BYTES;
    if session.memory.as_ref().map(Permit::amount) != Some(bytes as u64) {
        // Release the former permit first, because the new one replaces it.
        session.memory = None;
        session.memory = table.reserve(bytes);
    }
    session.memory.is_some()
}

#[derive(Debug)]
pub(crate) struct FetchSession {
    /// The session's id; 0 if the session serves a single request.
    pub id: i32,
    /// Whether the client names topics by id.
    pub by_id: bool,
    next_epoch: i32,
    pub subscriptions: Subscriptions,
    memory: Option<Permit>,
}

impl FetchSession {
    pub fn new(subscriptions: Subscriptions, by_id: bool) -> Self {
        FetchSession { id: 0, by_id, next_epoch: 1, subscriptions, memory: None }
    }

    /// Checks the epoch of an incremental request and increments it. It wraps to 1, as 0 opens a session.
    pub fn advance_epoch(&mut self, epoch: i32) -> Result<(), ErrorCode> {
        if epoch != self.next_epoch {
            return Err(ErrorCode::InvalidFetchSessionEpoch);
        }
        self.next_epoch = if epoch == i32::MAX { 1 } else { epoch + 1 };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_or_skipped_epoch_is_rejected_and_leaves_the_session_usable() {
        let mut session = FetchSession::new(Subscriptions::new(Arc::default()), false);
        let invalid = Err(ErrorCode::InvalidFetchSessionEpoch);
        assert_eq!(
            [1, 1, 3, 2].map(|epoch| session.advance_epoch(epoch)),
            [Ok(()), invalid, invalid, Ok(())]
        );
    }
}
