//! The share sessions of one connection. They end with it, which releases their records at once.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{
        atomic::{AtomicBool, Ordering::SeqCst},
        Arc, Mutex, MutexGuard, PoisonError,
    },
};

use norn_core::controller::Failure;
use norn_env::budget::Budget;
use norn_protocol::ErrorCode;
use tokio::sync::Notify;

use super::session::Session;

/// The epoch of a request that opens a session, and of one that closes it.
pub(in crate::api) const INITIAL_EPOCH: i32 = 0;
pub(in crate::api) const FINAL_EPOCH: i32 = -1;

/// The ids of a group and of its member.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::api) struct SessionId {
    pub group: Arc<str>,
    pub member: Arc<str>,
}

/// A request takes its session out, and puts it back. A connection makes its responses one after another, so no other misses it.
#[derive(Default)]
pub(crate) struct ShareSessions {
    /// Each with the epoch of its next request.
    sessions: Mutex<BTreeMap<SessionId, (i32, Session)>>,
    is_closing: AtomicBool,
    closing: Notify,
}

impl ShareSessions {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<SessionId, (i32, Session)>> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces an earlier session of the member.
    pub(in crate::api) fn open(&self, id: &SessionId, slots: &Budget) -> Result<Session, Failure> {
        self.lock().remove(id);
        slots.try_acquire(1).map(Session::new).ok_or_else(|| Failure {
            code: ErrorCode::ShareSessionLimitReached,
            message: format!(
                "This broker has {} share sessions (group.share.max.share.sessions).",
                slots.limit()
            ),
        })
    }

    pub(in crate::api) fn take(&self, id: &SessionId, epoch: i32) -> Result<Session, Failure> {
        let mut sessions = self.lock();
        let Some((expected, session)) = sessions.remove(id) else {
            let message = format!(
                "This connection has no share session of the member: open one with epoch {INITIAL_EPOCH}."
            );
            return Err(Failure { code: ErrorCode::ShareSessionNotFound, message });
        };
        if epoch == expected || epoch == FINAL_EPOCH {
            return Ok(session);
        }
        sessions.insert(id.clone(), (expected, session));
        let message = format!("The share session expects epoch {expected}, not {epoch}.");
        Err(Failure { code: ErrorCode::InvalidShareSessionEpoch, message })
    }

    /// Ends the request with this epoch.
    pub(in crate::api) fn put_back(&self, id: &SessionId, epoch: i32, session: Session) {
        if epoch != FINAL_EPOCH {
            self.lock().insert(id.clone(), (epoch.checked_add(1).unwrap_or(1), session));
        }
    }

    /// The connection reads no more requests. Records for its last ones would probably reach nobody, and lose a delivery.
    pub fn begin_closing(&self) {
        self.is_closing.store(true, SeqCst);
        self.closing.notify_waiters();
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing.load(SeqCst)
    }

    pub(super) async fn until_closing(&self) {
        let mut notified = pin!(self.closing.notified());
        notified.as_mut().enable();
        if !self.is_closing() {
            notified.await;
        }
    }
}
