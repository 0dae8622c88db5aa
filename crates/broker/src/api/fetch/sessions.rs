//! Fetch sessions (KIP-227): the broker remembers a client's partitions, so that requests and responses contain only
//! changes.

use std::sync::Arc;

use norn_env::{clock::Duration, rand, sync::Mutex};
use norn_protocol::ErrorCode;

use super::subscription::Subscriptions;
use crate::api::{
    common::partitions::sessions::{Kind, Lease, Sessions},
    Client,
};

/// The maximum number of sessions per connection. A client uses one session, so any others have been abandoned.
const SESSIONS_MAX: usize = 8;

/// A fetch session. Only the request that has the session's lease locks it.
pub(crate) type Shared = Arc<Mutex<FetchSession>>;

pub(crate) type FetchSessions = Sessions<Shared>;

impl Kind for Shared {
    type Id = i32;

    /// This timeout is longer than a client's reconnect backoff.
    const ORPHAN_TIMEOUT: Duration = Duration::from_secs(60);
    const ORPHAN_PARTITIONS_MAX: u64 = 100_000;

    fn partitions(&self) -> usize {
        self.lock().subscriptions.len()
    }

    /// Drops the cached permissions. ACLs may name hosts, so a permission is valid for only one connection.
    fn change_connection(&mut self) {
        self.lock().subscriptions.check_all();
    }
}

/// Gives the session an id, and closes the oldest of this connection if it has too many. `None` if no slot is free
/// (`max.incremental.fetch.session.cache.slots`). The session then serves one request, as in Kafka.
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

    let id = loop {
        let id = 1 + rand::below(i32::MAX as u64 - 1) as i32;
        if !table.contains(client, id) {
            break id;
        }
    };
    let lease = table.open(client, id, session.clone()).ok()?;
    opened.push_back(id);
    session.lock().id = id;
    Some(lease)
}

#[derive(Debug)]
pub(crate) struct FetchSession {
    /// The session's id; 0 if the session serves a single request.
    pub id: i32,
    /// Whether the client names topics by id.
    pub by_id: bool,
    next_epoch: i32,
    pub subscriptions: Subscriptions,
}

impl FetchSession {
    pub fn new(subscriptions: Subscriptions, by_id: bool) -> Self {
        FetchSession { id: 0, by_id, next_epoch: 1, subscriptions }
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
