//! A host outside the cluster. It connects to a broker's ports with credentials that must be rejected, or stalls in a handshake.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use madsim::runtime::Handle;
use madsim::task::NodeId;
use norn_clients::client::Access;
use norn_env::clock::{self, Instant};
use norn_env::net::Stream;
use norn_env::sim::provided::provide;
use norn_env::sim::{ClockCtl, node};
use norn_env::task;
use norn_env::tls::ClientTls;
use serde::{Deserialize, Serialize};

use super::authority::{Authority, DAY_MS, lasting};
use super::keys::{self, Keys};
use crate::report::Finding;
use crate::tape::ClientAuth;
use crate::world::{BrokerHost, host_numbers};

const NAME: &str = "visitor";
pub(super) const IP: IpAddr = host_numbers::address(host_numbers::VISITOR);
const PEER_PORT: u16 = 5001;
const ANSWERED_WITHIN: Duration = Duration::from_secs(5);
/// How HTTP/2 begins, with an empty SETTINGS frame. A node that admits the caller answers with its own.
const RPC_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// ApiVersions v0, which needs no login.
const API_VERSIONS: &[u8] = b"\0\0\0\x0a\0\x12\0\0\0\0\0\x01\xff\xff";
/// Both answers are longer than an alert of TLS, and than the verdict of a peer port.
const RESPONSE_BYTES_MIN: usize = 9;
/// The first bytes of a ClientHello of 512 bytes.
const HELLO_BEGINS: &[u8] = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03";

/// The credentials that an unauthorised peer presents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UnknownPeer {
    Plaintext,
    NoCertificate,
    /// A valid certificate with the subject of a client.
    Client,
    /// A node's subject, signed by another authority.
    OtherAuthority,
    /// A node's certificate that has expired.
    Expired,
}

/// Whether a broker's clock may jump back during a visit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BrokerClock {
    Steady,
    MayJump,
}

impl UnknownPeer {
    pub const ALL: [Self; 5] =
        [Self::Plaintext, Self::NoCertificate, Self::Client, Self::OtherAuthority, Self::Expired];

    /// Returns whether the client port must reject these credentials.
    fn is_no_client(self, client_auth: ClientAuth) -> bool {
        match self {
            Self::Plaintext => true,
            Self::NoCertificate => client_auth == ClientAuth::Required,
            Self::Client => false,
            Self::OtherAuthority | Self::Expired => client_auth != ClientAuth::None,
        }
    }
}

/// A visitor of one port of one broker.
#[derive(Clone)]
pub struct Visitor {
    pub keys: Keys,
    pub host: BrokerHost,
    pub at_peer_port: bool,
}

impl Visitor {
    fn addr(&self) -> SocketAddr {
        let of_clients = self.host.address();
        SocketAddr::new(of_clients.ip(), if self.at_peer_port { PEER_PORT } else { of_clients.port() })
    }

    /// The port, for findings.
    pub fn port_name(&self) -> String {
        format!("the {} port of {}", if self.at_peer_port { "peer" } else { "client" }, self.host.name())
    }

    fn subject(&self) -> String {
        keys::subject(&self.keys.tls, self.host.index)
    }

    /// Reports if the port accepts credentials that it must reject.
    pub async fn try_as(&self, unknown_peer: UnknownPeer, broker_clock: BrokerClock) -> Option<Finding> {
        let broker_ms = clock::wall_ms() + ClockCtl::current().error_ms(self.host.key);
        let expired_ms = broker_ms - if broker_clock == BrokerClock::Steady { 2_000 } else { DAY_MS };
        let credentials = match unknown_peer {
            UnknownPeer::Plaintext | UnknownPeer::NoCertificate => None,
            UnknownPeer::Client => Some(self.keys.issue(NAME, lasting())),
            UnknownPeer::OtherAuthority => {
                Some(Authority::new("other").issue(&self.subject(), vec![], lasting()))
            }
            UnknownPeer::Expired => Some(self.keys.issue(&self.subject(), lasting().start..expired_ms)),
        };
        let tls = (unknown_peer != UnknownPeer::Plaintext).then(|| self.keys.client_tls(credentials));
        let must_reject = self.at_peer_port || unknown_peer.is_no_client(self.keys.tls.client_auth);
        let is_wrong = self.is_admitted(tls).await && must_reject;
        is_wrong.then(|| {
            Finding::new(
                "admission",
                format!("{} accepted a connection that it must reject: {unknown_peer:?}", self.port_name()),
            )
        })
    }

    /// Whether the port admits a valid certificate of a node, and shows one that is trusted.
    pub async fn admits_node(&self) -> bool {
        self.is_admitted(Some(self.keys.client_tls(Some(self.keys.issue(&self.subject(), lasting()))))).await
    }

    async fn is_admitted(&self, tls: Option<ClientTls>) -> bool {
        let access = Access { tls, ..Access::open(self.addr()) };
        let at_peer_port = self.at_peer_port;
        let deadline = clock::now() + ANSWERED_WITHIN;
        let ask = async move {
            let (mut reader, mut writer) = access.connect(deadline).await.ok()?.split();
            let request = Bytes::from_static(if at_peer_port { RPC_PREFACE } else { API_VERSIONS });
            writer.write_all(&mut VecDeque::from([request])).await.ok()?;
            let mut response = BytesMut::new();
            while response.len() < RESPONSE_BYTES_MIN {
                let read = reader.read_buf(&mut response).await.ok()?;
                if read == 0 {
                    break;
                }
            }
            Some(response.len() >= RESPONSE_BYTES_MIN)
        };
        on_own_host(async move { matches!(clock::timeout_at(deadline, ask).await, Ok(Some(true))) }).await
            == Some(true)
    }

    /// Sends the first few bytes of a handshake, as many as `choice` selects, and then nothing. Returns whether the connection has ended
    /// by `until`.
    pub async fn stall(self, choice: u64, until: Instant) -> bool {
        let addr = self.addr();
        let len = (choice % (HELLO_BEGINS.len() as u64 + 1)) as usize;
        let stall = async move {
            let (mut reader, mut writer) = Stream::connect(addr, until).await?.split();
            writer.write_all(&mut VecDeque::from([Bytes::from_static(&HELLO_BEGINS[..len])])).await?;
            // Discards all bytes until the broker closes the connection.
            while reader.read_buf(&mut BytesMut::new()).await? > 0 {}
            std::io::Result::Ok(())
        };
        on_own_host(async move { clock::timeout_at(until, stall).await.is_ok() }).await == Some(true)
    }
}

async fn on_own_host<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> Option<T> {
    struct OwnHost(NodeId);
    let known = norn_env::testing::provided::<OwnHost>().and_then(|host| Handle::current().get_node(host.0));
    let host = known.unwrap_or_else(|| {
        let built = Handle::current().create_node().name(NAME).build();
        node::register(built.id(), NAME, IP);
        provide(OwnHost(built.id()));
        built
    });
    host.spawn(task::supervised(NAME, work)).await.ok()
}
