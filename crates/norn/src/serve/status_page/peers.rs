//! Carries the commands' Kafka requests over the connections between nodes, which need no client credentials.

use std::collections::BTreeMap;

use futures::future::join_all;
use kafka_protocol::protocol::Request;
use norn_broker::Inspector;
use norn_env::clock::{self, Duration};
use norn_env::task;
use norn_protocol::ApiKey;
use norn_protocol::client::{decode_response, encode_request};
use norn_protocol::types::NodeId;

use crate::client::{Brokers, ClientError};

/// No further request is sent once the responses add up to this size. That bounds the memory of a scan.
const BYTES_MAX: usize = 64 << 20;
/// The length above which a response is decoded without blocking other tasks.
const LONG_BYTES: usize = 64 << 10;

/// The nodes of the cluster during one scan.
pub struct Peers {
    inspector: Inspector,
    /// How long a node may take to respond.
    pub timeout: Duration,
    /// Why each node that has failed did so. Such a node gets no further request, so it delays a scan only once.
    failures: BTreeMap<i32, String>,
    received_bytes: usize,
    /// The time that was spent waiting for nodes that then failed.
    pub waited: Duration,
}

impl Peers {
    pub fn new(inspector: Inspector, timeout: Duration) -> Peers {
        Peers { inspector, timeout, failures: BTreeMap::new(), received_bytes: 0, waited: Duration::ZERO }
    }

    /// Sends no requests to this node. The reason continues a sentence that begins with the node.
    pub fn exclude(&mut self, node: i32, reason: &str) {
        self.failures.insert(node, reason.to_owned());
    }

    pub fn is_responsive(&self, node: i32) -> bool {
        !self.failures.contains_key(&node)
    }

    /// Returns an error for each node that has failed or is excluded.
    pub fn failures(&self) -> Vec<ClientError> {
        self.failures.iter().map(|(node, reason)| failure(*node, reason)).collect()
    }

    /// Fails if the node must not get a request.
    fn check(&self, node: i32) -> Result<(), ClientError> {
        if let Some(reason) = self.failures.get(&node) {
            return Err(failure(node, reason));
        }
        if self.received_bytes >= BYTES_MAX {
            let problem =
                format!("the cluster's state exceeds {} MiB: use the commands instead", BYTES_MAX >> 20);
            return Err(ClientError::Unhealthy { problems: vec![problem] });
        }
        Ok(())
    }
}

fn failure(node: i32, reason: &str) -> ClientError {
    ClientError::Unhealthy { problems: vec![format!("node {node} {reason}")] }
}

fn api_of<R: Request>() -> ApiKey {
    ApiKey::try_from(R::KEY).expect("every request type has a key")
}

fn version_for<R: Request>() -> i16 {
    Inspector::version_of(api_of::<R>()).expect("a scan sends only requests that nodes serve to each other")
}

impl Brokers for Peers {
    async fn call_each<R: Request>(
        &mut self,
        requests: BTreeMap<i32, R>,
        worst: &mut Option<ClientError>,
    ) -> Vec<(i32, R::Response)> {
        let version = version_for::<R>();
        let began = clock::now();
        let deadline = began + self.timeout;
        let inspector = self.inspector.clone();
        let mut nodes = Vec::new();
        let mut calls = Vec::new();
        for (node, request) in requests {
            let encoded = self.check(node).and_then(|()| Ok(encode_request(0, version, None, &request)?));
            match encoded {
                Ok(bytes) => {
                    nodes.push(node);
                    calls.push(inspector.call(NodeId(node), bytes.slice(size_of::<i32>()..), deadline));
                }
                Err(error) => error.keep_in(worst),
            }
        }

        let outcomes = join_all(calls).await;
        if outcomes.iter().any(Result::is_err) {
            self.waited += clock::now() - began;
        }
        let mut responses = Vec::new();
        for (node, outcome) in nodes.into_iter().zip(outcomes) {
            let frame = match outcome {
                Ok(frame) => frame,
                Err(error) => {
                    let reason = format!("did not answer {:?}: {error}", api_of::<R>());
                    failure(node, &reason).keep_in(worst);
                    self.failures.insert(node, reason);
                    continue;
                }
            };
            self.received_bytes += frame.len();
            match task::compute(frame.len() > LONG_BYTES, || decode_response::<R>(version, frame)) {
                Ok((_, response)) => responses.push((node, response)),
                Err(source) => {
                    ClientError::Response { address: format!("node {node}"), api: api_of::<R>(), source }
                        .keep_in(worst);
                }
            }
        }
        responses
    }

    async fn version_of<R: Request>(&mut self, _: i32) -> Result<i16, ClientError> {
        Ok(version_for::<R>())
    }
}
