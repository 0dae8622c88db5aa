//! The per-connection quota state: cached limits, and the current pause.

use std::sync::Arc;

use norn_core::{
    metadata::Image,
    quota::{Limit, Payer, QuotaKind},
};
use norn_env::clock::Instant;
use norn_env::sync::{Mutex, MutexGuard};

use super::broker::HeldTurn;

/// The quotas that apply to a user with a client id.
#[derive(PartialEq)]
pub(super) struct Limits {
    pub payer: Payer,
    limits: Vec<Limit>,
}

impl Limits {
    pub fn get(&self, kind: QuotaKind) -> Option<&Limit> {
        self.limits.iter().find(|limit| limit.kind == kind)
    }

    pub fn is_empty(&self) -> bool {
        self.limits.is_empty()
    }
}

/// A request that has waited for its turn, and is handled next.
#[derive(Clone, Copy)]
pub(super) struct Paced {
    pub len: usize,
    /// Set if the request's bytes are already charged: the time at which that quota debt is paid off.
    pub paid_at: Option<Instant>,
}

/// The quota state of one connection. Only that connection's task locks it.
#[derive(Default)]
pub struct Throttle(Mutex<State>);

#[derive(Default)]
struct State {
    /// The limits of the last request, with the index of the image that they come from.
    limits: Option<(Arc<Limits>, u64)>,
    paused_until: Option<Instant>,
    paced: Option<Paced>,
    /// The turn of the last Produce.
    turn: Option<HeldTurn>,
    has_fetched: bool,
}

impl Throttle {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// The end of the latest pause, which may be past.
    pub fn paused_until(&self) -> Option<Instant> {
        self.lock().paused_until
    }

    /// Pauses the connection, unless it is paused for longer.
    pub(super) fn pause(&self, until: Instant) {
        let mut state = self.lock();
        state.paused_until = state.paused_until.max(Some(until));
    }

    /// The limits of a request. If they have changed, the pause ends, so that a raised quota works at once.
    pub(super) fn limits(&self, image: &Image, user: &str, client_id: &str) -> Arc<Limits> {
        let mut state = self.lock();
        let before = match state.limits.clone().filter(|(limits, _)| limits.payer.client_id == client_id) {
            Some((limits, applied)) if applied == image.applied() => return limits,
            known => known.map(|(limits, _)| limits),
        };
        let payer = Payer { user: user.to_owned(), client_id: client_id.to_owned() };
        let limits =
            QuotaKind::ALL.into_iter().filter_map(|kind| image.quotas().limit(kind, &payer)).collect();
        let limits = Arc::new(Limits { payer, limits });
        if before.is_some_and(|before| before != limits) {
            state.paused_until = None;
        }
        state.limits = Some((limits.clone(), image.applied()));
        limits
    }

    /// Resolves the limits of the last request again.
    pub(super) fn refresh(&self, image: &Image) {
        let known = self.lock().limits.clone();
        if let Some((limits, _)) = known {
            self.limits(image, &limits.payer.user, &limits.payer.client_id);
        }
    }

    pub(super) fn replace_turn(&self, turn: Option<HeldTurn>) -> Option<HeldTurn> {
        std::mem::replace(&mut self.lock().turn, turn)
    }

    pub(super) fn set_paced(&self, paced: Paced) {
        self.lock().paced = Some(paced);
    }

    pub(super) fn take_paced(&self) -> Option<Paced> {
        self.lock().paced.take()
    }

    /// Notes a Fetch, and says whether it is the first one under a quota.
    pub(super) fn is_first_fetch(&self) -> bool {
        !std::mem::replace(&mut self.lock().has_fetched, true)
    }
}
