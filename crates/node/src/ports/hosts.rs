//! Resolves the hosts that limits and quotas of connections name.

use std::{collections::BTreeMap, io, net::IpAddr};

use norn_config::{Host, host_limits};
use norn_env::{
    clock::{self, Duration, Instant},
    net,
};
use tracing::warn;

/// How long a listener waits for the addresses of new hosts. It accepts no connection meanwhile.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause before a name without an address is looked up again.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Returns the addresses of a host, at least one.
pub async fn addresses_of(host: Host<'_>, deadline: Instant) -> io::Result<Vec<IpAddr>> {
    match host {
        Host::Address(address) => Ok(vec![address]),
        Host::Name(name) => net::look_up(name, deadline).await,
    }
}

/// `max.connections.per.ip.overrides`, by address. As in Kafka, names are resolved when the setting changes.
#[derive(Default)]
pub struct AddressLimits {
    stated: String,
    by_address: BTreeMap<IpAddr, usize>,
    /// `None` if all names have addresses.
    retry_at: Option<Instant>,
}

impl AddressLimits {
    /// Follows the setting's current value.
    pub async fn update(&mut self, stated: &str) {
        let now = clock::now();
        let is_changed = stated != self.stated;
        if !is_changed && self.retry_at.is_none_or(|at| now < at) {
            return;
        }

        // A retry does not wait. Its lookup continues in the background, and the next retry finds the result.
        let deadline = if is_changed { now + LOOKUP_TIMEOUT } else { now };
        let mut updated = AddressLimits { stated: stated.to_owned(), ..AddressLimits::default() };
        for (host, max) in host_limits(stated).unwrap_or_default() {
            match addresses_of(host, deadline).await {
                Ok(addresses) => {
                    updated.by_address.extend(addresses.into_iter().map(|address| (address, max)))
                }
                Err(error) => {
                    if is_changed {
                        warn!(
                            ?host,
                            "max.connections.per.ip applies to a host in max.connections.per.ip.overrides until its name \
                             resolves: {error}"
                        );
                    }
                    updated.retry_at = Some(clock::now() + RETRY_PAUSE);
                }
            }
        }
        *self = updated;
    }

    pub fn get(&self, address: IpAddr) -> Option<usize> {
        self.by_address.get(&address).copied()
    }
}
