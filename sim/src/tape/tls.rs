//! Worlds with TLS on all ports, and the faults that need it.

use std::time::Duration;

use norn_env::sim::Stream;
use serde::{Deserialize, Serialize};

use super::{Tape, Timed, World};
use crate::faults::tls::{self, KeyHarm, UnknownPeer};
use crate::faults::{Fault, FaultKind};

/// The share of small worlds with TLS that begin without it.
const SECURED_LATER: f64 = 0.55;
/// The maximum number of initial nodes in a world that enables TLS later. More nodes cannot be restarted twice in time.
const INITIAL_VOTERS_MAX: usize = 5;
/// How long a broker may need to read and decode its files.
const LOADED_WITHIN_MS: u64 = 500;

/// TLS on the ports for clients and for nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tls {
    /// `ssl.client.auth` of the clients' port.
    pub client_auth: ClientAuth,
    /// Whether the brokers speak only TLS 1.2, whose handshake takes a round trip more.
    pub is_old_version: bool,
    /// Whether each node has a subject of its own, and `peer.principals` names all. Otherwise they share one.
    pub names_peers: bool,
    /// The interval at which a broker reads its files.
    pub reload_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClientAuth {
    None,
    /// Half of the clients have a certificate.
    Requested,
    Required,
}

impl Tls {
    /// The time after which a running broker uses the files that were written.
    pub fn reloaded_within(&self) -> Duration {
        Duration::from_millis(self.reload_ms + LOADED_WITHIN_MS)
    }
}

/// Gives the world TLS. A world with faults may begin without it.
pub(super) fn draw(rng: &Stream, tape: &mut Tape, has_faults: bool) {
    tape.world.security.tls = Some(Tls {
        client_auth: *rng.pick(&[ClientAuth::None, ClientAuth::Requested, ClientAuth::Required]),
        is_old_version: rng.chance(0.2),
        names_peers: rng.chance(0.5),
        reload_ms: if rng.chance(0.2) { 5_000 } else { rng.range(200..2_000) },
    });
    let world = &tape.world;
    let initial_voters = world.brokers.iter().filter(|host| !host.is_newcomer()).count();
    if has_faults && initial_voters <= INITIAL_VOTERS_MAX && rng.chance(SECURED_LATER) {
        tape.faults.push(Timed::new(world.phases.scaled(rng.range(500..20_000)), Fault::SecureCluster));
    }
    tape.faults.sort_by_key(|timed| timed.at_ms);
}

/// A TLS fault of a kind that the world permits.
pub(super) fn fault(kind: FaultKind, rng: &Stream, world: &World, broker: usize, for_ms: u64) -> Fault {
    let reloaded_ms = world.security.tls.as_ref().map_or(0, |tls| tls.reloaded_within().as_millis() as u64);
    let at_peer_port = world.brokers.len() > 1 && rng.chance(0.7);
    match kind {
        FaultKind::TlsRotation => Fault::TlsRotation { is_new_authority: rng.chance(0.7) },
        FaultKind::TlsExpiry => {
            Fault::TlsExpiry { broker, for_ms: 2 * reloaded_ms + tls::EXPIRES_AFTER_MS + for_ms }
        }
        FaultKind::TlsFileCorruption => {
            let harm = *rng.pick(&KeyHarm::ALL);
            let choice = rng.u64();
            Fault::TlsFileCorruption { broker, harm, choice, for_ms: reloaded_ms + for_ms }
        }
        FaultKind::TlsStall => Fault::TlsStall { broker, at_peer_port, count: rng.range(1..16), for_ms },
        FaultKind::TlsUnknownPeer => {
            Fault::TlsUnknownPeer { broker, at_peer_port, unknown_peer: *rng.pick(&UnknownPeer::ALL) }
        }
        other => unreachable!("{other} is never generated on its own"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_worlds_get_tls_later() {
        let tapes: Vec<_> =
            (0..1_000).map(Tape::draw).filter(|tape| tape.world.security.tls.is_some()).collect();
        let later = tapes.iter().filter(|tape| tape.is_secured_later()).count();
        assert!((10..tapes.len() / 2).contains(&later), "{later}");
        assert!(tapes.into_iter().all(|tape| !tape.without_faults().is_secured_later()));
    }
}
