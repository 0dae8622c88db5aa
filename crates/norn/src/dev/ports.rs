//! Binds all ports of a cluster before any node starts, so that parallel runs cannot take each other's.

use std::net::{Ipv4Addr, SocketAddr};

use norn_env::net::{Listener, Port};

use super::args::RunArgs;
use super::cluster::Addresses;
use super::error::DevError;
use super::faults::{Listeners, NodeListeners};
use super::process::CAN_RESERVE_PORTS;
use crate::client::host_port;

pub(super) struct Ports {
    pub listeners: Listeners,
    pub addresses: Vec<Addresses>,
    pub control_url: String,
    /// The nodes' own ports, bound without listening. A node can bind such a port too, but the kernel gives it to nobody as a
    /// free one, even while that node is down. Empty on macOS.
    pub reserved: Vec<Port>,
}

pub(super) fn bind(args: &RunArgs) -> Result<Ports, DevError> {
    // The ports that the user may have chosen come first, so that none of them is taken as a free one.
    let first_port = args.first_port();
    let mut clients = Vec::new();
    for index in 0..args.nodes {
        let port = if first_port == 0 { 0 } else { first_port + index };
        clients.push(listen(SocketAddr::new(args.host, port), "--port or --host")?);
    }
    let control = listen(args.control(), "--control")?;

    let advertised_host = args.advertised_host();
    let mut reserved = Vec::new();
    let mut relays = Vec::new();
    let mut addresses = Vec::new();
    for (id, client) in (1..).zip(clients) {
        let peer = free_port()?.listen().map_err(DevError::NoFreePort)?;
        addresses.push(Addresses {
            id,
            client: reserve(&mut reserved)?,
            direct: reserve(&mut reserved)?,
            peer: reserve(&mut reserved)?,
            client_relay: host_port(&advertised_host, client.local_addr().port().into()),
            peer_relay: peer.local_addr(),
        });
        relays.push(NodeListeners { id, client, peer });
    }

    if !CAN_RESERVE_PORTS {
        reserved.clear();
    }

    let control_url = url(control.local_addr());
    Ok(Ports { listeners: Listeners { relays, control, advertised_host }, addresses, control_url, reserved })
}

fn listen(address: SocketAddr, flags: &'static str) -> Result<Listener, DevError> {
    Port::bind(address).and_then(Port::listen).map_err(|source| DevError::Listen { address, flags, source })
}

fn free_port() -> Result<Port, DevError> {
    Port::bind((Ipv4Addr::LOCALHOST, 0).into()).map_err(DevError::NoFreePort)
}

fn reserve(reserved: &mut Vec<Port>) -> Result<SocketAddr, DevError> {
    let port = free_port()?;
    let address = port.local_addr();
    reserved.push(port);
    Ok(address)
}

fn url(mut address: SocketAddr) -> String {
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    format!("http://{address}")
}
