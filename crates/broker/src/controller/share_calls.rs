//! The way to the share coordinators of this broker and of others.

use std::sync::Arc;

use norn_core::share_state::Outcome;
use norn_env::{
    budget::Budget,
    clock::{self, Instant},
};
use norn_protocol::types::NodeId;
use tracing::debug;

use super::request::Remote;
use crate::rpc::{Local, ShareRequests, ShareService};

/// Calls to other nodes at once. They share each connection with the calls to the controller, and must leave streams for those.
const CALLS_MAX: u64 = 256;

pub(crate) struct ShareCalls {
    node: NodeId,
    local: Local<dyn ShareService>,
    /// `None` on a single node.
    remote: Option<Remote>,
    permits: Budget,
}

impl ShareCalls {
    pub(super) fn new(node: NodeId, remote: Option<&Remote>) -> ShareCalls {
        let permits = Budget::of_pending_work("calls to the share coordinators of other nodes", CALLS_MAX);
        ShareCalls { node, local: Local::default(), remote: remote.cloned(), permits }
    }

    /// Lets this service answer the calls of all brokers, for as long as another owner keeps it.
    pub fn serve(&self, service: Arc<dyn ShareService>) {
        self.local.set(&service);
        if let Some(remote) = &self.remote {
            remote.peers.share_states.set(&service);
        }
    }

    /// Asks this broker or another. `None` if there is no answer by the deadline.
    pub async fn ask(
        &self,
        node: NodeId,
        requests: ShareRequests,
        deadline: Instant,
    ) -> Option<Vec<Outcome>> {
        let asked = async {
            if node == self.node {
                let service = self.local.get()?;
                return Some(service.answer(requests, deadline).await);
            }
            let remote = self.remote.as_ref()?;
            let endpoint = remote.peers.endpoint_of(node.0 as u64)?;
            let _permit = self.permits.acquire(1).await;
            let answer = remote.clients.share_state((node, &endpoint), requests, deadline).await;
            answer.inspect_err(|status| debug!(%node, "no answer of a share coordinator: {status}")).ok()
        };
        clock::timeout_at(deadline, asked).await.ok().flatten()
    }
}
