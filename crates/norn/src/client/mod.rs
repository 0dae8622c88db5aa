//! A small Kafka client for the commands: finds the brokers, keeps one connection to each, and retries while a broker or
//! coordinator is starting. It works with any Kafka broker.

mod connection;
mod error;

use std::collections::BTreeMap;

use kafka_protocol::messages::{BrokerId, FindCoordinatorRequest, MetadataRequest, MetadataResponse};
use kafka_protocol::protocol::Request;
use norn_env::clock::{self, Duration};
use norn_protocol::StrBytes;

pub use connection::Connection;
pub use error::ClientError;

/// How long a broker or a coordinator may take to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The kinds of coordinators in FindCoordinator.
const KEY_TYPE_GROUP: i8 = 0;
const KEY_TYPE_TRANSACTION: i8 = 1;

/// The connections to a cluster, which are opened on demand.
pub struct Client {
    first: Connection,
    /// `host:port` by node id, from the cluster's metadata.
    brokers: BTreeMap<i32, String>,
    connections: BTreeMap<i32, Connection>,
}

impl Client {
    /// Connects to the first reachable one of the comma-separated addresses.
    pub async fn connect(bootstrap: &str) -> Result<Client, ClientError> {
        let mut failure = ClientError::Address { address: bootstrap.to_owned() };
        for address in bootstrap.split(',').map(str::trim).filter(|address| !address.is_empty()) {
            match Connection::open(address).await {
                Ok(first) => {
                    return Ok(Client { first, brokers: BTreeMap::new(), connections: BTreeMap::new() })
                }
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// The first connection, for requests to any broker.
    pub fn any(&mut self) -> &mut Connection {
        &mut self.first
    }

    /// Sends a request to any broker.
    pub async fn call<R: Request>(&mut self, request: &R) -> Result<R::Response, ClientError> {
        self.first.call(request).await
    }

    /// Requests metadata, and remembers the brokers' addresses.
    pub async fn metadata(&mut self, request: &MetadataRequest) -> Result<MetadataResponse, ClientError> {
        let response = self.first.call(request).await?;
        for broker in &response.brokers {
            self.brokers.insert(broker.node_id.0, host_port(&broker.host, broker.port));
        }
        Ok(response)
    }

    /// The node ids of the known brokers.
    pub fn brokers(&self) -> Vec<i32> {
        self.brokers.keys().copied().collect()
    }

    /// The connection to a known broker.
    pub async fn broker(&mut self, id: i32) -> Result<&mut Connection, ClientError> {
        if !self.connections.contains_key(&id) {
            let address = self.brokers.get(&id).ok_or(ClientError::UnknownBroker(id))?;
            let opened = Connection::open(address).await?;
            self.connections.insert(id, opened);
        }
        self.connections.get_mut(&id).ok_or(ClientError::UnknownBroker(id))
    }

    /// Finds the group's coordinator, and returns its node id.
    pub async fn coordinator(&mut self, group: &str) -> Result<i32, ClientError> {
        self.find_coordinator(KEY_TYPE_GROUP, "group", group).await
    }

    /// Finds the coordinator of a transactional id, and returns its node id.
    pub async fn transaction_coordinator(&mut self, id: &str) -> Result<i32, ClientError> {
        self.find_coordinator(KEY_TYPE_TRANSACTION, "transactional id", id).await
    }

    async fn find_coordinator(&mut self, key_type: i8, noun: &str, name: &str) -> Result<i32, ClientError> {
        let key = str_bytes(name);
        let batched = self.first.version_of::<FindCoordinatorRequest>()? >= 4;
        let request = if batched {
            FindCoordinatorRequest::default().with_coordinator_keys(vec![key])
        } else {
            FindCoordinatorRequest::default().with_key(key)
        };
        let what = || format!("could not find the coordinator of {noun} {name}");
        let response = self.first.call(&request.with_key_type(key_type)).await?;
        let (BrokerId(id), host, port) = match response.coordinators.first() {
            Some(found) => {
                ClientError::check(what, found.error_code, found.error_message.as_deref())?;
                (found.node_id, found.host.clone(), found.port)
            }
            None => {
                ClientError::check(what, response.error_code, response.error_message.as_deref())?;
                (response.node_id, response.host, response.port)
            }
        };
        self.brokers.insert(id, host_port(&host, port));
        Ok(id)
    }
}

/// An address as [`Connection::open`] takes it.
pub fn host_port(host: &str, port: i32) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// Converts a string for a Kafka request.
pub fn str_bytes(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Repeats `attempt` after temporary errors, for at most `READY_TIMEOUT`.
pub async fn until_ready<T>(
    mut attempt: impl AsyncFnMut() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let deadline = clock::now() + READY_TIMEOUT;
    loop {
        match attempt().await {
            Err(error) if error.is_temporary() && clock::now() < deadline => clock::sleep(RETRY_PAUSE).await,
            result => return result,
        }
    }
}
