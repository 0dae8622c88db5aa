//! The RPC handlers that higher layers register. Only their owners hold strong references, so no handler keeps a data directory
//! open after shutdown.

use std::{
    any::Any,
    sync::{Arc, Weak},
};

use futures::future::BoxFuture;
use norn_env::{
    budget::Budget,
    clock::{self, Instant},
    task,
};
use tokio::sync::watch;
use tonic::{Status, body::Body};

use super::{CallResult, Method, methods, server};

type Function<A, R> = dyn Fn(A) -> BoxFuture<'static, R> + Send + Sync;

/// The registration slot for one handler, with argument type `A` and result type `R`.
pub struct Slot<A, R>(watch::Sender<Option<Weak<Function<A, R>>>>);

/// Keeps a handler registered. Calls in progress continue after it is dropped.
#[must_use]
pub struct Service {
    _handler: Arc<dyn Send + Sync>,
}

impl<A: 'static, R: 'static> Slot<A, R> {
    pub fn empty() -> Self {
        Slot(watch::Sender::new(None))
    }

    pub fn serve(&self, handler: impl Fn(A) -> BoxFuture<'static, R> + Send + Sync + 'static) -> Service {
        let handler = Arc::new(handler);
        self.0.send_replace(Some(Arc::downgrade(&handler) as _));
        Service { _handler: handler }
    }

    /// Waits until a handler has been registered, which may have ended since.
    pub async fn started(&self, name: &str) {
        // The sender is part of `self`.
        let _ =
            task::wait(|| format!("the start of {name}"), self.0.subscribe().wait_for(Option::is_some)).await;
    }

    /// Calls the handler. Returns `None` while the broker is starting up or shutting down.
    pub async fn call(&self, arguments: A) -> Option<R> {
        let handler = self.0.borrow().as_ref()?.upgrade()?;
        let result = handler(arguments);
        drop(handler);
        Some(result.await)
    }
}

/// What this node keeps for one method.
pub(super) struct Route {
    pub path: &'static str,
    /// Decodes the call of another node, and encodes its response.
    pub respond: fn(Arc<Services>, http::Request<Body>, Instant) -> server::Responding,
    slot: Box<dyn Any + Send + Sync>,
    permits: Option<Budget>,
}

impl Route {
    pub fn for_method<M: Method>() -> Route {
        Route {
            path: M::PATH,
            respond: server::respond::<M>,
            slot: Box::new(Slot::<(M, Instant), CallResult<M>>::empty()),
            permits: M::PERMITS.map(|(name, limit)| Budget::of_pending_work(name, limit)),
        }
    }
}

/// A route for each method.
pub struct Services(Vec<Route>);

impl Default for Services {
    fn default() -> Services {
        Services(methods::all())
    }
}

impl Services {
    pub(super) fn route(&self, path: &str) -> Option<&Route> {
        self.0.iter().find(|route| route.path == path)
    }

    pub(super) fn slot<M: Method>(&self) -> &Slot<(M, Instant), CallResult<M>> {
        self.route(M::PATH)
            .and_then(|route| route.slot.downcast_ref())
            .expect("`methods::all` has each method")
    }

    pub(super) fn permits<M: Method>(&self) -> Option<&Budget> {
        self.route(M::PATH)?.permits.as_ref()
    }

    /// Passes a request of any node to its handler.
    pub(super) async fn respond<M: Method>(&self, request: M, deadline: Instant) -> CallResult<M> {
        let slot = self.slot::<M>();
        if M::AWAITS_SERVICE {
            let _ = clock::timeout_at(deadline, slot.started(M::PATH)).await;
        }
        let response = slot.call((request, deadline)).await;
        response.unwrap_or_else(|| Err(Status::unavailable("the broker is starting up or shutting down")))
    }
}
