//! The single interface for calling a node, which may be this node, and for serving calls.

use std::sync::Arc;

use futures::FutureExt;
use norn_env::{
    budget::Permit,
    clock::{self, Instant},
};
use norn_protocol::types::NodeId;
use tonic::Status;
use tracing::debug;
use uuid::Uuid;

use super::{Service, Services, client::Clients};
use crate::peers::PeerContext;

/// An RPC method: its request type, and the properties of its calls.
pub trait Method: prost::Message + Clone + Default + 'static {
    const PATH: &str;
    const ADDRESS: Address = Address::Registered;
    /// Whether a call to a node that is still starting waits until the handler is registered. Otherwise it fails immediately.
    const AWAITS_SERVICE: bool = false;
    /// Whether the method is idempotent, so that a call on a broken connection may be retried.
    const IS_REPEATABLE: bool = true;
    /// Whether the response has records. It may then have any length, and its transfer may outlast the deadline.
    const HAS_RECORDS: bool = false;
    /// The name and the limit of a budget for concurrent calls of this method to other nodes.
    const PERMITS: Option<(&str, u64)> = None;
    type Response: prost::Message + Default + 'static;

    /// Whether this call counts for [`Self::PERMITS`].
    fn takes_permit(&self) -> bool {
        true
    }
}

/// Where the address of the called node comes from.
pub enum Address {
    /// From the node's registration in the image.
    Registered,
    /// From [`PeerContext::endpoint_of`], which also knows members of the quorum that are not registered.
    OfPeers,
}

/// The result of a call. After an error it is unknown whether the request was executed.
pub type CallResult<M> = Result<<M as Method>::Response, Status>;

/// Answers the calls of a method, those of this node too.
pub trait Handler<M: Method>: Send + Sync + 'static {
    fn handle(&self, request: M, deadline: Instant) -> impl Future<Output = CallResult<M>> + Send;
}

/// Makes and serves calls. Clones share connections, permits and handlers.
#[derive(Clone)]
pub struct Calls {
    node: NodeId,
    services: Arc<Services>,
    /// The connections to other nodes. `None` in a single-node cluster.
    clients: Option<Clients>,
}

impl Calls {
    pub fn new(node: NodeId, incarnation: Uuid, peers: Option<Arc<PeerContext>>) -> Calls {
        let services = peers.as_ref().map(|peers| peers.services.clone()).unwrap_or_default();
        Calls { node, services, clients: peers.map(|peers| Clients::new(node, incarnation, peers)) }
    }

    /// Registers the handler for calls from all nodes, until the returned value is dropped.
    pub fn serve<M: Method>(&self, handler: Arc<impl Handler<M>>) -> Service {
        self.services.slot::<M>().serve(move |(request, deadline)| {
            let handler = handler.clone();
            async move { handler.handle(request, deadline).await }.boxed()
        })
    }

    /// Calls a method on any node. A call to this node needs no socket, no encoding and no permit, and leaves the deadline to
    /// its handler.
    pub async fn call<M: Method>(&self, node: NodeId, request: M, deadline: Instant) -> CallResult<M> {
        self.call_with_permit(node, request, deadline).await.map(|(response, _)| response)
    }

    /// As [`Self::call`], but discards the error, and enforces the deadline also for a call to this node.
    pub async fn ask<M: Method>(&self, node: NodeId, request: M, deadline: Instant) -> Option<M::Response> {
        let response = clock::timeout_at(deadline, self.call(node, request, deadline)).await.ok()?;
        response.inspect_err(|status| debug!(%node, "no answer to {}: {status}", M::PATH)).ok()
    }

    /// As [`Self::call`], for a caller that keeps the permit as long as the response.
    pub async fn call_with_permit<M: Method>(
        &self,
        node: NodeId,
        request: M,
        deadline: Instant,
    ) -> Result<(M::Response, Option<Permit>), Status> {
        if node == self.node {
            return Ok((self.services.respond(request, deadline).await?, None));
        }
        let clients = self
            .clients
            .as_ref()
            .ok_or_else(|| Status::unavailable("this node has no listener for other nodes"))?;
        let endpoint = clients
            .endpoint::<M>(node)
            .ok_or_else(|| Status::unavailable("the node's address is unknown"))?;
        let mut permit = None;
        let permits = if request.takes_permit() { self.services.permits::<M>() } else { None };
        if let Some(permits) = permits {
            let acquired = clock::timeout_at(deadline, permits.acquire(1)).await;
            permit = Some(
                acquired
                    .map_err(|_| Status::deadline_exceeded("timed out waiting for a concurrency permit"))?,
            );
        }
        Ok((clients.call((node, &endpoint), request, deadline).await?, permit))
    }
}

#[cfg(test)]
mod tests {
    use norn_env::clock::Duration;
    use tonic::Code;

    use super::*;
    use crate::rpc::{LogEndRequest, UsageRequest};

    struct Empty;

    impl<M: Method> Handler<M> for Empty {
        async fn handle(&self, _: M, _: Instant) -> CallResult<M> {
            Ok(M::Response::default())
        }
    }

    #[test]
    fn a_call_awaits_its_service_only_if_its_method_says_so_and_only_during_the_start() {
        norn_env::testing::run(|| async {
            let node = NodeId(1);
            let deadline = clock::now() + Duration::from_secs(600);
            let calls = Calls::new(node, Uuid::nil(), None);
            let handler = Arc::new(Empty);
            let refused = calls.call(node, UsageRequest {}, deadline).now_or_never().unwrap();
            assert_eq!(refused.unwrap_err().code(), Code::Unavailable);
            let mut early = calls.call(node, LogEndRequest {}, deadline).boxed();
            assert!((&mut early).now_or_never().is_none());

            let service = calls.serve::<LogEndRequest>(handler.clone());
            assert!(early.await.is_ok());

            drop(service);
            assert_eq!(Arc::strong_count(&handler), 1);
            let late = calls.call(node, LogEndRequest {}, deadline).now_or_never().unwrap();
            assert_eq!(late.unwrap_err().code(), Code::Unavailable);
        });
    }
}
