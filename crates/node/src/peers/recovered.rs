//! Uses other nodes' handshake responses to detect a disaster recovery from a lost majority.

use futures::future::join_all;
use norn_core::metadata::Endpoint;
use norn_env::{clock, task};
use norn_quorum::bootstrap::Hello;

use super::{
    connection::Purpose,
    context::{HANDSHAKE_TIMEOUT, PeerContext},
    handshake::HandshakeRequest,
};
use crate::security::tls::PeerTransport;

impl PeerContext {
    /// The number of the recovery that has outdated this node's metadata log, if the response shows one.
    pub(super) fn outdated_by(&self, response: &Hello) -> Option<u32> {
        response.recovery().filter(|recovery| *recovery > 0)?;
        self.hello_with_cluster_id().outdated_by(response)
    }

    /// Returns this node's Hello with the cluster id from the metadata, which the Hello of a node's first process lacks.
    pub(super) fn hello_with_cluster_id(&self) -> Hello {
        let mut own = self.hello();
        own.from.cluster_id = own.from.cluster_id.or(self.node_and_cluster().1);
        own
    }
}

/// Sends one identity probe to each of `others`, on behalf of the node at `own`. Returns the responses.
pub async fn handshake_once(
    transport: &PeerTransport,
    hello: Hello,
    own: Endpoint,
    others: Vec<Endpoint>,
) -> Vec<Hello> {
    let handshake = HandshakeRequest::question(hello, own);
    let deadline = clock::now() + HANDSHAKE_TIMEOUT;
    let questions: Vec<_> =
        others.iter().map(|other| handshake.send(transport, other, Purpose::Raft, deadline)).collect();
    let responses = task::wait(|| "the answers of other nodes".into(), join_all(questions)).await;
    responses.into_iter().flatten().map(|(response, ..)| response.hello).collect()
}
