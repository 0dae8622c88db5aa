//! The connections to the brokers of a cluster. Each is opened on demand, and again after it has failed.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use kafka_protocol::messages::{
    BrokerId, FindCoordinatorRequest, MetadataRequest, MetadataResponse, TopicName,
};
use kafka_protocol::protocol::Request;
use norn_core::acl::Operation;
use norn_protocol::client::{ResponseError, topic_name};
use norn_protocol::{ApiKey, StrBytes};

use super::connection::{Connection, Listing};
use super::connector::Connector;
use super::detour::brokers_request;
use super::error::ClientError;
use super::grant::Grant;

/// The kinds of coordinators in FindCoordinator.
const KEY_TYPE_GROUP: i8 = 0;
const KEY_TYPE_TRANSACTION: i8 = 1;
/// The limits on what a validating client stores about brokers. Each broker may cost it a connection.
const BROKERS_MAX: usize = 1000;
const ADDRESS_BYTES_MAX: usize = 300;

/// The connections to a cluster. The settings type `S` may hold more than a [`Connector`].
pub struct Client<S = Connector> {
    settings: Arc<S>,
    connector: Connector,
    bootstrap: Vec<String>,
    /// The connection for requests that any broker can answer.
    first: Connection<S>,
    /// `host:port` by node id, from the cluster's metadata.
    brokers: BTreeMap<i32, String>,
    connections: BTreeMap<i32, Connection<S>>,
}

impl<S: Borrow<Connector>> Client<S> {
    /// Connects to the first of the comma-separated addresses that responds.
    pub async fn connect(bootstrap: &str, settings: Arc<S>) -> Result<Self, ClientError> {
        let bootstrap = addresses(bootstrap);
        let connector = <S as Borrow<Connector>>::borrow(&settings).clone();
        let first = Connection::open_any(&bootstrap, &connector).await?;
        Ok(Client {
            settings,
            connector,
            bootstrap,
            first,
            brokers: BTreeMap::new(),
            connections: BTreeMap::new(),
        })
    }

    pub fn settings(&self) -> &Arc<S> {
        &self.settings
    }

    /// Returns the connection for requests that any broker can answer. After a failure it reconnects, to another broker if
    /// possible.
    pub async fn any(&mut self) -> Result<&mut Connection<S>, ClientError> {
        if self.first.is_broken() {
            let mut known = self.known();
            known.sort_by_key(|address| address == self.first.address());
            self.first = Connection::open_any(&known, &self.connector).await?;
        }
        Ok(&mut self.first)
    }

    /// Makes broker `id` the target of requests that any broker can answer, if it is reachable. The former connection stays open.
    pub async fn prefer(&mut self, id: i32) {
        let former =
            self.brokers.iter().find(|(_, address)| *address == self.first.address()).map(|(id, _)| *id);
        if former == Some(id) || self.broker(id).await.is_err() {
            return;
        }
        if let Some(next) = self.connections.remove(&id) {
            let first = std::mem::replace(&mut self.first, next);
            if let Some(former) = former {
                self.connections.insert(former, first);
            }
        }
    }

    /// The addresses of the brokers, and then the other bootstrap addresses.
    fn known(&self) -> Vec<String> {
        let stated =
            self.bootstrap.iter().filter(|stated| !self.brokers.values().any(|broker| broker == *stated));
        self.brokers.values().chain(stated).cloned().collect()
    }

    fn listing(&self, id: i32, known: Arc<[String]>) -> Result<Listing, ClientError> {
        let address = self.brokers.get(&id).ok_or(ClientError::UnknownBroker(id))?.clone();
        Ok(Listing { id, address, known, settings: self.connector.clone() })
    }

    /// Sends an idempotent request to any broker, and also to another broker if the first is slow.
    async fn look_up<R: Request>(&mut self, request: &R) -> Result<R::Response, ClientError> {
        let known = self.known();
        self.any().await?.call_any(request, &known).await
    }

    /// Sends a request to any broker.
    pub async fn call<R: Request>(&mut self, request: &R) -> Result<R::Response, ClientError> {
        self.any().await?.call(request).await
    }

    /// Requests metadata, and remembers the brokers' addresses.
    pub async fn metadata(&mut self, request: &MetadataRequest) -> Result<MetadataResponse, ClientError> {
        let response = self.look_up(request).await?;
        for broker in &response.brokers {
            self.remember(ApiKey::Metadata, broker.node_id.0, host_port(&broker.host, broker.port))?;
        }
        Ok(response)
    }

    fn remember(&mut self, api: ApiKey, id: i32, address: String) -> Result<(), ClientError> {
        if self.connector.checks_responses
            && (self.brokers.len() > BROKERS_MAX || address.len() > ADDRESS_BYTES_MAX)
        {
            self.brokers.clear();
            let reason = format!("it names more than {BROKERS_MAX} brokers, or a host that is too long");
            let address = self.first.address().to_owned();
            return Err(ClientError::Response { address, api, source: ResponseError::Body(reason) });
        }
        self.brokers.insert(id, address);
        Ok(())
    }

    /// Requests the brokers, and returns their node ids.
    pub async fn brokers(&mut self) -> Result<Vec<i32>, ClientError> {
        let response = self.metadata(&brokers_request()).await?;
        let mut ids: Vec<_> = response.brokers.iter().map(|broker| broker.node_id.0).collect();
        ids.sort_unstable();
        Ok(ids)
    }

    /// The connection to a known broker.
    pub async fn broker(&mut self, id: i32) -> Result<&mut Connection<S>, ClientError> {
        let listing = self.listing(id, self.known().into())?;
        let connection = Connection::reuse_or_open(self.connections.remove(&id), listing).await?;
        Ok(self.connections.entry(id).or_insert(connection))
    }

    /// Sends a request to each of these brokers at once. A broker that does not answer leaves an error in `worst`.
    pub async fn call_each<R: Request>(
        &mut self,
        requests: BTreeMap<i32, R>,
        worst: &mut Option<ClientError>,
    ) -> Vec<(i32, R::Response)> {
        let known: Arc<[String]> = self.known().into();
        let calls = requests.into_iter().map(|(id, request)| {
            let former = self.connections.remove(&id);
            let listing = self.listing(id, known.clone());
            async move {
                let mut connection = Connection::reuse_or_open(former, listing?).await?;
                let response = connection.call(&request).await?;
                Ok::<_, ClientError>((id, connection, response))
            }
        });
        let outcomes = join_all(calls).await;
        let mut responses = Vec::new();
        for outcome in outcomes {
            match outcome {
                Ok((id, connection, response)) => {
                    self.connections.insert(id, connection);
                    responses.push((id, response));
                }
                Err(error) => {
                    // Drop this connection too, or the metadata request for the new leader would wait for the same unresponsive
                    // broker.
                    if error.silent_broker() == Some(self.first.address()) {
                        self.first.abandon();
                    }
                    error.keep_in(worst);
                }
            }
        }
        responses
    }

    /// Delays the next request to this broker by the throttle time of its last response.
    pub fn throttle(&mut self, id: i32, time_ms: i32) {
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.throttle(time_ms);
        }
    }

    /// Finds the group's coordinator, and returns its node id. A denial names `operation`, which is what the caller is about to do.
    pub async fn coordinator(&mut self, group: &str, operation: Operation) -> Result<i32, ClientError> {
        self.find_coordinator(KEY_TYPE_GROUP, "group", group, Grant::group(operation, group)).await
    }

    /// Finds the coordinator of a transactional id.
    pub async fn transaction_coordinator(
        &mut self,
        id: &str,
        operation: Operation,
    ) -> Result<i32, ClientError> {
        self.find_coordinator(
            KEY_TYPE_TRANSACTION,
            "transactional id",
            id,
            Grant::transactional_id(operation, id),
        )
        .await
    }

    async fn find_coordinator(
        &mut self,
        key_type: i8,
        noun: &str,
        name: &str,
        grant: Grant<'_>,
    ) -> Result<i32, ClientError> {
        let key = str_bytes(name);
        let batched = self.first.version_of::<FindCoordinatorRequest>()? >= 4;
        let request = if batched {
            FindCoordinatorRequest::default().with_coordinator_keys(vec![key])
        } else {
            FindCoordinatorRequest::default().with_key(key)
        };
        let what = || format!("could not find the coordinator of {noun} {name}");
        let response = self.look_up(&request.with_key_type(key_type)).await?;
        let (BrokerId(id), host, port) = match response.coordinators.first() {
            Some(found) => {
                grant.check(what, found.error_code, found.error_message.as_deref())?;
                (found.node_id, found.host.clone(), found.port)
            }
            None => {
                grant.check(what, response.error_code, response.error_message.as_deref())?;
                (response.node_id, response.host, response.port)
            }
        };
        self.remember(ApiKey::FindCoordinator, id, host_port(&host, port))?;
        Ok(id)
    }
}

/// Parses a comma-separated address list. Like the Java client, it accepts a listener name in front of each address.
pub fn addresses(list: &str) -> Vec<String> {
    let stated = list.split(',').map(str::trim).filter(|address| !address.is_empty());
    stated.map(|address| address.split_once("://").map_or(address, |(_, rest)| rest).to_owned()).collect()
}

/// An address as [`Connection::open`] takes it.
pub fn host_port(host: &str, port: i32) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Converts a string for a Kafka request.
pub fn str_bytes(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// A topic's name and an index.
pub type Partition = (String, i32);

/// The items of one request, by topic.
pub type ByTopic<T> = Vec<(TopicName, Vec<T>)>;

/// Sorts items by their topics.
pub fn by_topic<'a, T>(items: impl IntoIterator<Item = (&'a str, T)>) -> ByTopic<T> {
    let mut topics: BTreeMap<&str, Vec<T>> = BTreeMap::new();
    for (topic, item) in items {
        topics.entry(topic).or_default().push(item);
    }
    topics.into_iter().map(|(topic, items)| (topic_name(topic), items)).collect()
}
