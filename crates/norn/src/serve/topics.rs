//! Creates the topics of `create.topics`. The node sends the requests to its own listener as an ordinary client, so ACLs and
//! limits apply.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use norn_client::until;
use norn_config::{Config, SecurityProtocol, Source};
use norn_env::clock::{self, Duration, Instant};
use norn_protocol::ErrorCode;

use crate::client::{Client, ClientError, ClientSettings};
use crate::topic::initial::{self, InitialTopic};

const SETTING: &str = "create.topics";
/// The total time to wait for enough brokers to create the topics. The node is not ready during this time.
const BROKERS_TIMEOUT: Duration = Duration::from_secs(30);
/// How long all requests together may take.
const CREATION_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Returns a warning or the errors if the setting cannot take effect. A variable of Kafka's images gets only the warning, since
/// most of those images ignore it and start.
pub(super) fn review(config: &Config) -> Result<Option<String>, Vec<String>> {
    let Some(stated) = config.values().stated(SETTING) else { return Ok(None) };
    let is_unreachable = !config.listeners.is_empty() && plaintext_listener(config).is_none();
    let problem = match initial::parse_list(&stated.value) {
        Err(error) => error.to_string(),
        Ok(topics) if !topics.is_empty() && is_unreachable => {
            "it needs a listener with the protocol PLAINTEXT; use `norn topic create` instead".to_owned()
        }
        Ok(_) => return Ok(None),
    };
    match &stated.source {
        Source::Env { var } if var.starts_with("KAFKA_") => {
            Ok(Some(format!("{var} creates no topics: {problem}")))
        }
        source => Err(vec![format!("{source}: {SETTING}: {problem}")]),
    }
}

fn plaintext_listener(config: &Config) -> Option<&str> {
    let mut names = config.listeners.iter().map(|listener| listener.name.as_str());
    names.find(|name| config.protocol_of(name) == SecurityProtocol::Plaintext)
}

/// The topics that a node creates before it is ready.
pub(super) struct Creation {
    topics: Vec<InitialTopic>,
    listener: String,
    has_peers: bool,
}

impl Creation {
    /// Returns `None` if the setting is unset, if [`review`] warned about it, or if the node is a dedicated controller.
    pub fn from_config(config: &Config) -> Option<Creation> {
        Some(Creation {
            topics: initial::parse_list(config.values().value(SETTING)?).ok()?,
            listener: plaintext_listener(config)?.to_owned(),
            has_peers: config.quorum.is_some(),
        })
    }

    /// Creates each topic that is missing, or logs why it cannot. `listeners` has the names and bound addresses.
    pub async fn run(&self, listeners: &[(String, SocketAddr)]) {
        let Some((_, bound)) = listeners.iter().find(|(name, _)| *name == self.listener) else { return };
        let address = reachable(*bound).to_string();
        let began = clock::now();
        for topic in &self.topics {
            let creation = self.create(&address, topic, began + BROKERS_TIMEOUT);
            match until(began + CREATION_TIMEOUT, creation).await {
                Ok(line) => tracing::info!("{SETTING}: {}", line.trim_end()),
                Err(error) => tracing::warn!("{SETTING}: this node starts without {}: {error}", topic.name),
            }
        }
    }

    async fn create(
        &self,
        address: &str,
        topic: &InitialTopic,
        deadline: Instant,
    ) -> Result<String, ClientError> {
        let mut client = Client::connect(address, Arc::new(ClientSettings::default())).await?;
        loop {
            match initial::create(&mut client, std::slice::from_ref(topic)).await {
                Err(error) if self.may_pass(&error) && clock::now() < deadline => {
                    clock::sleep(RETRY_PAUSE).await
                }
                outcome => return outcome,
            }
        }
    }

    /// Returns whether a later attempt may succeed. The other brokers of a cluster may still be starting.
    fn may_pass(&self, error: &ClientError) -> bool {
        let needs_brokers = error.code() == Some(ErrorCode::InvalidReplicationFactor);
        error.is_transient() || (needs_brokers && self.has_peers)
    }
}

/// Returns an address for connecting to the bound listener. A wildcard maps to the IPv4 loopback address, because both wildcards
/// accept IPv4, and containers often have no IPv6 loopback.
fn reachable(bound: SocketAddr) -> SocketAddr {
    if bound.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, bound.port()).into() } else { bound }
}
