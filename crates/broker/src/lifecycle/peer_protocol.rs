//! Handles settings that give the peer listener a secure protocol, but configure no keys or other security. A new node refuses to
//! start. A node that has run before continues in plaintext with a warning, so that an upgrade does not stop the cluster.

use norn_config::Config;
use norn_log::dir::LogDir;
use norn_node::error::BrokerError;
use tracing::warn;

use crate::health::peer_protocol_warning;

/// Checks for an unsupported peer protocol. A new node fails, and a node that has run before logs the warning.
pub(crate) fn check(config: &Config, dirs: &[LogDir]) -> Result<(), BrokerError> {
    let Some(quorum) = &config.quorum else { return Ok(()) };
    // A rejected startup creates the directories, but writes neither of these fields.
    let has_run = dirs.iter().any(|dir| dir.meta().had_metadata_log || dir.meta().cluster_id.is_some());
    if !has_run && let Some(protocol) = quorum.unsupported_protocol.clone() {
        return Err(BrokerError::PeerProtocol { listener: quorum.listener.name.clone(), protocol });
    }
    if let Some(warning) = peer_protocol_warning(config) {
        warn!("{warning}");
    }
    Ok(())
}
