//! Handles settings that give the peer listener a secure protocol, but configure no keys or other security. A new node refuses to
//! start. A node that has run before continues in plaintext with a warning, so that an upgrade does not stop the cluster.

use norn_log::dir::LogDir;
use tracing::warn;

use crate::{config::Config, error::BrokerError};

/// Returns the warning for the log and for health, if the settings ask for an unsupported protocol between nodes.
pub(crate) fn warning(config: &Config) -> Option<String> {
    let quorum = config.quorum.as_ref()?;
    let listener = &quorum.listener.name;
    let protocol = quorum.unsupported_protocol.as_ref()?;
    Some(format!(
        "listener {listener} is set to {protocol}, but the traffic between nodes is plaintext, without encryption or authentication: \
         give the nodes keys and {listener}:SSL, or protect the port in another way and set {listener}:PLAINTEXT in \
         listener.security.protocol.map"
    ))
}

/// Checks for an unsupported peer protocol. A new node fails, and a node that has run before logs the warning.
pub(crate) fn check(config: &Config, dirs: &[LogDir]) -> Result<(), BrokerError> {
    let Some(quorum) = &config.quorum else { return Ok(()) };
    // A rejected startup creates the directories, but writes neither of these fields.
    let has_run = dirs.iter().any(|dir| dir.meta().had_metadata_log || dir.meta().cluster_id.is_some());
    if !has_run {
        if let Some(protocol) = quorum.unsupported_protocol.clone() {
            return Err(BrokerError::PeerProtocol { listener: quorum.listener.name.clone(), protocol });
        }
    }
    if let Some(warning) = warning(config) {
        warn!("{warning}");
    }
    Ok(())
}
