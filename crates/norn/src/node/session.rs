//! Sends commands to any broker that responds, so that a command survives a controller failover and the removal of the node that
//! it is connected to.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use kafka_protocol::messages::UnregisterBrokerRequest;
use norn_core::acl::Operation;
use norn_core::nodes::{Command, NodeState, NodesResponse};
use norn_env::clock::{self, Duration};
use norn_protocol::ErrorCode;

use super::{NodeError, report::Progress};
use crate::client::{self, ClientError, ClientSettings, Connection, Grant};
use crate::target::Bootstrap;

/// The timeout for a broker's response. The broker's own timeout is shorter.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a command keeps retrying while no broker responds.
const SILENCE_MAX: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A command's connection to one cluster, through any of its brokers.
pub(super) struct Session {
    /// The configured addresses, and the addresses in the last response. The first is in use.
    addresses: VecDeque<String>,
    settings: Arc<ClientSettings>,
    connection: Option<Connection>,
    /// The cluster's id, known from the first response on. Another cluster may get the address of a node that has left.
    cluster_id: Option<String>,
}

impl Session {
    /// Lists the nodes through the first of the comma-separated addresses that answers.
    pub async fn open(at: &Bootstrap) -> Result<(Session, NodesResponse), NodeError> {
        let (bootstrap, settings) = at.resolve().await?;
        let addresses = client::addresses(&bootstrap).into();
        let mut session = Session { addresses, settings, connection: None, cluster_id: None };
        let mut failure = ClientError::Address { address: bootstrap }.into();
        for _ in 0..session.addresses.len() {
            failure = match session.attempt(Command::List {}).await {
                Ok(response) => return Ok((session, response)),
                Err(NodeError::Refused { code: ErrorCode::RequestTimedOut, .. }) => {
                    NodeError::NoController { address: session.addresses[0].clone() }
                }
                Err(error) if is_refusal(&error) => return Err(error),
                Err(error) => error,
            };
            session.turn_to_next();
        }
        Err(failure)
    }

    /// Retries the command on each broker in turn, until the cluster executes or rejects it.
    pub async fn ask(
        &mut self,
        command: Command,
        progress: &mut Progress,
    ) -> Result<NodesResponse, NodeError> {
        let deadline = clock::now() + SILENCE_MAX;
        loop {
            let error = match self.attempt(command).await {
                Ok(response) => return Ok(response),
                Err(error) if is_refusal(&error) => return Err(error),
                Err(error) => error,
            };
            if let NodeError::Refused { code, message } = &error {
                if !matches!(code, ErrorCode::RequestTimedOut | ErrorCode::NotController) {
                    return Err(error);
                }
                progress.show(format!("waiting: {message}"));
            }
            if clock::now() >= deadline {
                return Err(NodeError::Unanswered { seconds: SILENCE_MAX.as_secs(), last: error.into() });
            }
            self.turn_to_next();
            clock::sleep(RETRY_PAUSE).await;
        }
    }

    fn turn_to_next(&mut self) {
        self.connection = None;
        self.addresses.rotate_left(1);
    }

    async fn attempt(&mut self, command: Command) -> Result<NodesResponse, NodeError> {
        let address = self.addresses[0].clone();
        let response = match clock::timeout_at(
            clock::now() + RESPONSE_TIMEOUT,
            self.exchange(&address, command),
        )
        .await
        {
            Ok(response) => response?,
            Err(_) => {
                return Err(ClientError::Lost { address, source: io::ErrorKind::TimedOut.into() }.into());
            }
        };
        if response.error_code == ErrorCode::ClusterAuthorizationFailed.code() {
            let (operation, verb) = match command {
                Command::List {} | Command::PlanBalance {} => (Operation::Describe, "list"),
                _ => (Operation::Alter, "change"),
            };
            return Err(Grant::cluster(operation).denied(format!("could not {verb} the nodes")).into());
        }
        if let Some(code) = ErrorCode::try_from_code(response.error_code) {
            return Err(NodeError::Refused { code, message: response.error });
        }
        for node in response.nodes.iter().filter(|node| node.state == NodeState::Active) {
            let new = node.address.clone().filter(|address| !self.addresses.contains(address));
            self.addresses.extend(new);
        }
        Ok(response)
    }

    async fn exchange(&mut self, address: &str, command: Command) -> Result<NodesResponse, NodeError> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect(address).await?,
        };
        let response = call(&mut connection, address, command).await?;
        self.connection = Some(connection);
        if response.error_code == 0 {
            self.cluster_id.get_or_insert_with(|| response.cluster_id.clone());
        }
        Ok(response)
    }

    async fn connect(&self, address: &str) -> Result<Connection, NodeError> {
        let mut connection = Connection::open(address, &self.settings).await?;
        // ApiVersions does not list the private API, but each Norn broker with UnregisterBroker has it.
        if connection.version_of::<UnregisterBrokerRequest>().is_err() {
            return Err(NodeError::Unknown { address: address.to_owned() });
        }
        if let Some(expected) = &self.cluster_id
            && connection.call(&crate::health_issues::request()).await?.cluster_id.as_str() != expected
        {
            return Err(NodeError::OtherCluster { address: address.to_owned() });
        }
        Ok(connection)
    }
}

/// Returns whether the error is a permanent authentication or authorization failure, which every other broker would return too.
fn is_refusal(error: &NodeError) -> bool {
    matches!(error, NodeError::Client(error @ (ClientError::Denied { .. } | ClientError::Login { .. })) if !error.is_transient())
}

async fn call(
    connection: &mut Connection,
    address: &str,
    command: Command,
) -> Result<NodesResponse, NodeError> {
    let request = serde_json::to_vec(&command).expect("a command serializes to JSON");
    let response = connection.call_private(&request).await.map_err(|error| match error {
        ClientError::Closed { address } => NodeError::Unknown { address },
        other => other.into(),
    })?;
    serde_json::from_slice(&response)
        .map_err(|source| NodeError::Malformed { address: address.to_owned(), source })
}
