//! The listeners' ports. They are bound at the beginning of startup, so that a port conflict fails immediately, and they start
//! accepting connections at the end.

mod connection_limits;
mod hosts;

use std::{collections::BTreeMap, io};

pub(crate) use connection_limits::ConnectionLimits;
pub use connection_limits::{ConnectionPermit, OpenConnections};
pub use hosts::{AddressLimits, addresses_of};
use norn_config::Listener;
use norn_core::metadata::Endpoint;
use norn_env::net::Port;

use crate::error::BrokerError;

/// Binds the ports of the listeners. An advertised port 0 is replaced by the port that the system has chosen.
///
/// Until they are opened, connections are refused, and clients soon retry. In the backlog of an open port, their requests would
/// time out instead. Kafka's acceptors open their ports late, too.
pub fn bind(listeners: &mut [Listener]) -> Result<Vec<Port>, BrokerError> {
    listeners.iter_mut().map(bind_port).collect()
}

/// Binds the port of one listener, as [`bind`] does.
pub fn bind_port(listener: &mut Listener) -> Result<Port, BrokerError> {
    let addr = listener.bind.socket_addr();
    let addr = addr.ok_or_else(|| BrokerError::BindHost { listener: url(listener) })?;
    let port = Port::bind(addr).map_err(|source| cannot_listen(listener, source))?;
    // A listener that is bound again must get the port that it has advertised.
    listener.bind.port = port.local_addr().port();
    if listener.advertised.port == 0 {
        listener.advertised.port = listener.bind.port;
    }
    Ok(port)
}

/// Returns the advertised endpoints by listener name, for the registration of this broker.
pub fn endpoints(listeners: &[Listener]) -> BTreeMap<String, Endpoint> {
    listeners.iter().map(|listener| (listener.name.clone(), Endpoint::from(&listener.advertised))).collect()
}

pub fn cannot_listen(listener: &Listener, source: io::Error) -> BrokerError {
    BrokerError::Bind { listener: url(listener), source }
}

fn url(listener: &Listener) -> String {
    format!("{}://{}", listener.name, listener.bind)
}
