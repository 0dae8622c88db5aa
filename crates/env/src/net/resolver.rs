//! Remembers the addresses of names, so that a connection does not depend on a slow or failing name server.
//!
//! Each connection begins a lookup, unless a lookup of the same name is running. The lookup has a task of its own and outlives
//! the caller's deadline: the C library waits 5 s for a dead name server, and the next attempt uses the late response.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use tokio::sync::watch;

use super::back;
use crate::clock::{self, Duration, Instant};
use crate::sync::{Mutex, MutexGuard};
use crate::task::{supervised, wait};

/// How long a caller waits for a fresh lookup before it uses the cached addresses. A fresh answer is preferred, since the address
/// may have changed.
const FRESH_WITHIN: Duration = Duration::from_millis(50);
/// The maximum number of cached names. A cluster has far fewer nodes.
const NAMES_MAX: usize = 4096;

/// The names that one process has looked up. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Resolver(Arc<Mutex<BTreeMap<String, Name>>>);

#[derive(Default)]
struct Name {
    /// The addresses from the last successful lookup. They have no port, but IPv6 addresses may have a scope id.
    addresses: Vec<SocketAddr>,
    /// Why the last lookup found none.
    failure: Option<(io::ErrorKind, String)>,
    /// The address that accepted the last connection.
    reached: Option<IpAddr>,
    /// The start of the last lookup, and a channel that closes at its end.
    lookup: Option<(Instant, watch::Receiver<()>)>,
}

/// The addresses of a name.
pub(super) struct Addresses {
    /// The addresses, in the order in which to try them. Not empty.
    pub all: Vec<SocketAddr>,
    /// Whether the first one accepted the last connection.
    pub is_first_proven: bool,
}

impl Resolver {
    // Locked only to read or change one name, never across an await.
    fn names(&self) -> MutexGuard<'_, BTreeMap<String, Name>> {
        self.0.lock()
    }

    /// Returns a host's current addresses if DNS answers promptly, and otherwise the cached ones. Only a name without cached
    /// addresses waits until the deadline.
    pub(super) async fn resolve(&self, host: &str, deadline: Instant) -> io::Result<Addresses> {
        let (until, mut lookup) = {
            let mut names = self.names();
            if names.len() >= NAMES_MAX && !names.contains_key(host) {
                names.pop_first();
            }
            let name = names.entry(host.to_owned()).or_default();
            let running = name.lookup.take().filter(|(_, ended)| ended.has_changed().is_ok());
            let (began, lookup) = running.unwrap_or_else(|| (clock::now(), self.look_up(host.to_owned())));
            name.lookup = Some((began, lookup.clone()));
            let until = if name.addresses.is_empty() { deadline } else { deadline.min(began + FRESH_WITHIN) };
            (until, lookup)
        };
        let _ = wait(|| format!("the address of {host}"), clock::timeout_at(until, lookup.changed())).await;
        match self.names().get(host) {
            Some(Name { addresses, reached, .. }) if !addresses.is_empty() => {
                let mut all = addresses.clone();
                all.sort_by_key(|address| Some(address.ip()) != *reached);
                Ok(Addresses { is_first_proven: Some(all[0].ip()) == *reached, all })
            }
            Some(Name { failure: Some((kind, text)), .. }) => Err(io::Error::new(*kind, text.clone())),
            _ => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                format!("the lookup of {host} has no answer yet"),
            )),
        }
    }

    /// Notes that an address of the host has accepted a connection.
    pub(super) fn reached(&self, host: &str, address: IpAddr) {
        if let Some(name) = self.names().get_mut(host) {
            name.reached = Some(address);
        }
    }

    /// Begins a lookup. The channel closes when its outcome is stored.
    fn look_up(&self, host: String) -> watch::Receiver<()> {
        let (running, ended) = watch::channel(());
        let resolver = self.clone();
        // The task is detached, since a call into the C library cannot be cancelled. At most one runs per name.
        tokio::spawn(supervised(format!("lookup of {host}"), async move {
            let found = wait(|| "the name server".into(), back::resolve(&host)).await;
            if let Some(name) = resolver.names().get_mut(&host) {
                match found {
                    Ok(found) if !found.is_empty() => {
                        name.addresses = found;
                        name.failure = None;
                    }
                    Ok(_) => name.failure = Some((io::ErrorKind::NotFound, format!("{host} has no address"))),
                    Err(error) => name.failure = Some((error.kind(), error.to_string())),
                }
            }
            drop(running);
        }));
        ended
    }
}
