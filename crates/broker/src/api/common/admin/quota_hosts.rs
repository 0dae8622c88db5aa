//! Resolves the host names in requests about quotas of addresses. A quota is stored under the address, so that it does not depend
//! on each broker's name server.

use norn_config::Host;
use norn_core::quota::IP;
use norn_env::clock::{self, Duration, Instant};
use norn_node::ports::addresses_of;

/// The time for all lookups of one request.
pub(in crate::api) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the address of the host that a part of an entity names. Like Java, it prefers IPv4. `None` if the part is about a user
/// or a client id, or if the host has no address.
pub(in crate::api) async fn address(
    entity_type: &str,
    name: Option<&str>,
    deadline: Instant,
) -> Option<String> {
    if entity_type != IP || clock::now() >= deadline {
        return None;
    }
    let addresses = addresses_of(Host::parse(name?)?, deadline).await.ok()?;
    let preferred = addresses.iter().find(|address| address.is_ipv4()).or(addresses.first());
    preferred.map(ToString::to_string)
}
