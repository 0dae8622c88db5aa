//! The simulated name server, with its faults.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use crate::clock;
use crate::net::Resolver;
use crate::sim::node;
use crate::sim::world::world;

/// An address that no host has, so that nothing answers.
const DEAD_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 255, 255, 255);

/// The resolver with the names that the process of the current node has looked up.
pub(crate) fn resolver() -> Resolver {
    let node = node::current();
    world().net.with(|state| state.hosts[&node].resolver.clone())
}

/// The addresses of a simulated host.
pub(crate) async fn resolve(host: &str) -> io::Result<Vec<SocketAddr>> {
    if host == "localhost" {
        return Ok(vec![(Ipv4Addr::LOCALHOST, 0).into()]);
    }

    let world = world();
    let asking = node::current();
    if let Some((delay, until)) = world.net.with(|state| state.hosts[&asking].slow_lookups) {
        clock::sleep_until(until.min(clock::now() + delay)).await;
    }

    let Some(named) = world.names.resolve(asking, host) else { return Ok(vec![]) };
    Ok(world.net.with(|state| {
        let has_dead_address = state.hosts[&named].dead_address_until.is_some_and(|until| state.now < until);
        let mut addresses = Vec::new();
        if has_dead_address {
            addresses.push(SocketAddr::new(DEAD_ADDRESS.into(), 0));
        }
        if let Some(ip) = state.ip_of(named) {
            addresses.push(SocketAddr::new(ip, 0));
        }
        addresses
    }))
}
