//! The handshake of a quorum connection: its first frames, which identify both nodes and advertise the endpoint of
//! the connecting one.

#[cfg(test)]
mod golden_tests;

use std::{collections::BTreeMap, io};

use bytes::Bytes;
use norn_core::{
    metadata::Endpoint,
    startup::identity::{Duplicate, DuplicateKind, EntryId},
};
use norn_env::clock::Instant;
use norn_quorum::{Member, bootstrap::Hello};
use prost::Message;
use uuid::Uuid;

use super::{
    connection::{FrameSink, FrameSource, Purpose, open},
    processes::Company,
};
use crate::security::tls::PeerTransport;

/// The handshake message of the connecting node.
#[derive(Clone, Debug)]
pub(super) struct HandshakeRequest {
    pub hello: Hello,
    /// Where the connecting node accepts connections itself.
    pub endpoint: Endpoint,
    pub company: Company,
    /// The last entry of the metadata log that the connecting node knows to be committed. Version 0.6 sends none.
    pub committed: Option<EntryId>,
    /// Whether this is only a probe for the other node's identity, which changes no state there.
    pub is_question: bool,
}

/// The reason why the accepting node rejects the connecting process.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{reason}")]
pub(super) struct Refusal {
    pub reason: String,
    /// Another process runs with the same data directory.
    pub is_copy: bool,
    /// The peer address that this other process advertises.
    pub original: Option<Endpoint>,
    /// The accepting node has lost data, and stops. Otherwise, the connecting process is an unknown peer.
    pub has_lost_data: bool,
}

/// The handshake response of the accepting node.
#[derive(Clone, Debug)]
pub(super) struct HandshakeResponse {
    pub hello: Hello,
    /// Whether the answering node accepts the connection. If not, it closes the connection, and the connecting node finds the
    /// reason in the Hello.
    pub is_accepted: bool,
    /// See [`HandshakeRequest::committed`].
    pub committed: Option<EntryId>,
}

#[derive(Clone, PartialEq, Message)]
struct HandshakeRequestFields {
    #[prost(bytes = "bytes", tag = "1")]
    hello: Bytes,
    #[prost(string, tag = "2")]
    host: String,
    #[prost(uint32, tag = "3")]
    port: u32,
    #[prost(message, repeated, tag = "4")]
    reached: Vec<ReachedFields>,
    #[prost(message, repeated, tag = "5")]
    expected: Vec<ExpectedFields>,
    #[prost(bool, tag = "6")]
    is_question: bool,
    #[prost(uint64, repeated, tag = "7")]
    listed: Vec<u64>,
    #[prost(bool, tag = "8")]
    is_known_copy: bool,
    #[prost(message, optional, tag = "9")]
    broker_epochs: Option<BrokerEpochsFields>,
    #[prost(message, optional, tag = "10")]
    committed: Option<EntryFields>,
}

#[derive(Clone, PartialEq, Message)]
struct EntryFields {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
}

impl From<EntryId> for EntryFields {
    fn from(EntryId { index, term }: EntryId) -> EntryFields {
        EntryFields { index, term }
    }
}

impl From<EntryFields> for EntryId {
    fn from(EntryFields { index, term }: EntryFields) -> EntryId {
        EntryId { index, term }
    }
}

#[derive(Clone, PartialEq, Message)]
struct BrokerEpochsFields {
    #[prost(btree_map = "int32, int64", tag = "1")]
    by_node: BTreeMap<i32, i64>,
}

#[derive(Clone, PartialEq, Message)]
struct ReachedFields {
    #[prost(uint64, tag = "1")]
    node: u64,
    #[prost(bytes = "vec", tag = "2")]
    directory: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    incarnation: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct ExpectedFields {
    #[prost(uint64, tag = "1")]
    node: u64,
    #[prost(string, tag = "2")]
    host: String,
    #[prost(uint32, tag = "3")]
    port: u32,
}

#[derive(Clone, PartialEq, Message)]
struct HandshakeResponseFields {
    #[prost(bytes = "bytes", tag = "1")]
    hello: Bytes,
    #[prost(bool, tag = "2")]
    is_accepted: bool,
    /// See [`Refusal`].
    #[prost(string, optional, tag = "3")]
    refusal: Option<String>,
    #[prost(bool, tag = "4")]
    is_copy: bool,
    #[prost(string, optional, tag = "5")]
    original_host: Option<String>,
    #[prost(uint32, optional, tag = "6")]
    original_port: Option<u32>,
    #[prost(bool, tag = "7")]
    has_lost_data: bool,
    #[prost(message, optional, tag = "8")]
    committed: Option<EntryFields>,
}

fn invalid(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

impl HandshakeRequest {
    /// The handshake of a node that knows no other process.
    pub fn new(hello: Hello, endpoint: Endpoint) -> HandshakeRequest {
        HandshakeRequest { hello, endpoint, company: Company::default(), committed: None, is_question: false }
    }

    pub fn question(hello: Hello, endpoint: Endpoint) -> HandshakeRequest {
        HandshakeRequest { is_question: true, ..HandshakeRequest::new(hello, endpoint) }
    }

    pub fn encode(&self) -> Bytes {
        let Endpoint { host, port } = self.endpoint.clone();
        let reached = self.company.reached.iter().map(|(member, incarnation)| ReachedFields {
            node: member.node,
            directory: member.directory.as_bytes().to_vec(),
            incarnation: incarnation.as_bytes().to_vec(),
        });
        let expected = self.company.expected.iter().map(|(node, at)| ExpectedFields {
            node: *node,
            host: at.host.clone(),
            port: at.port.into(),
        });
        let fields = HandshakeRequestFields {
            hello: self.hello.encode(),
            host,
            port: port.into(),
            reached: reached.collect(),
            expected: expected.collect(),
            is_question: self.is_question,
            listed: self.company.listed.iter().copied().collect(),
            is_known_copy: self.company.is_known_copy,
            broker_epochs: self.company.broker_epochs.clone().map(|by_node| BrokerEpochsFields { by_node }),
            committed: self.committed.map(EntryFields::from),
        };
        fields.encode_to_vec().into()
    }

    pub fn decode(frame: &[u8]) -> io::Result<HandshakeRequest> {
        let decoded = HandshakeRequestFields::decode(frame).ok().and_then(|fields| {
            let endpoint = Endpoint { host: fields.host, port: fields.port.try_into().ok()? };
            let reached = fields.reached.into_iter().map(|process| {
                let member =
                    Member { node: process.node, directory: Uuid::from_slice(&process.directory).ok()? };
                Some((member, Uuid::from_slice(&process.incarnation).ok()?))
            });
            let expected = fields.expected.into_iter();
            let expected = expected.map(|address| {
                Some((address.node, Endpoint { host: address.host, port: address.port.try_into().ok()? }))
            });
            let company = Company {
                reached: reached.collect::<Option<_>>()?,
                expected: expected.collect::<Option<_>>()?,
                listed: fields.listed.into_iter().collect(),
                is_known_copy: fields.is_known_copy,
                broker_epochs: fields.broker_epochs.map(|epochs| epochs.by_node),
            };
            Some(HandshakeRequest {
                hello: Hello::decode(&fields.hello)?,
                endpoint,
                company,
                committed: fields.committed.map(EntryId::from),
                is_question: fields.is_question,
            })
        });
        decoded.ok_or_else(|| invalid("the first frame is not a valid handshake from a Norn node"))
    }

    /// Connects to a node for this purpose, and waits for its response. A [`Refusal`] is returned as an error, so that a clone
    /// learns nothing from the nodes of the original cluster.
    pub async fn send(
        &self,
        transport: &PeerTransport,
        to: &Endpoint,
        purpose: Purpose,
        deadline: Instant,
    ) -> io::Result<(HandshakeResponse, FrameSource, FrameSink)> {
        let (mut source, mut sink) = open(transport, &to.host, to.port, purpose, deadline).await?;
        norn_env::stall::inspect(|| super::invariants::check_round_trip(self));
        sink.push(self.encode());
        sink.flush().await?;
        let response = HandshakeResponse::decode(&source.next_by(deadline).await?)?;
        Ok((response, source, sink))
    }
}

impl Refusal {
    pub fn new(reason: String) -> Refusal {
        Refusal { reason, is_copy: false, original: None, has_lost_data: false }
    }

    /// The refusal that an error of [`HandshakeRequest::send`] stands for.
    pub fn from_error(error: &io::Error) -> Option<&Refusal> {
        error.get_ref()?.downcast_ref()
    }

    /// Returns the evidence that this process is a clone. `own` is the address that this process
    /// advertises, and `recorded` is the address at which its data directory was last used.
    pub fn duplicate(&self, own: &Endpoint, recorded: Option<Endpoint>) -> Box<Duplicate> {
        let kind = DuplicateKind::Directory { own: own.clone(), recorded, other: self.original.clone() };
        Box::new(Duplicate { reason: self.reason.clone(), kind })
    }

    /// Encodes this refusal as the handshake response of the node that `hello` identifies.
    pub fn encode(self, hello: &Hello) -> Bytes {
        let Refusal { reason, is_copy, original, has_lost_data } = self;
        let fields = HandshakeResponseFields {
            hello: hello.encode(),
            is_accepted: false,
            refusal: Some(reason),
            is_copy,
            original_port: original.as_ref().map(|original| original.port.into()),
            original_host: original.map(|original| original.host),
            has_lost_data,
            committed: None,
        };
        fields.encode_to_vec().into()
    }
}

impl HandshakeResponse {
    pub fn encode(&self) -> Bytes {
        let hello = self.hello.encode();
        let is_accepted = self.is_accepted;
        let committed = self.committed.map(EntryFields::from);
        HandshakeResponseFields { hello, is_accepted, committed, ..HandshakeResponseFields::default() }
            .encode_to_vec()
            .into()
    }

    fn decode(frame: &[u8]) -> io::Result<HandshakeResponse> {
        let no_response = || invalid("the first frame is not a valid handshake response");
        let HandshakeResponseFields {
            hello,
            is_accepted,
            refusal,
            is_copy,
            original_host,
            original_port,
            has_lost_data,
            committed,
        } = HandshakeResponseFields::decode(frame).map_err(|_| no_response())?;
        let original_port = original_port.and_then(|port| u16::try_from(port).ok());
        let original = original_host.zip(original_port).map(|(host, port)| Endpoint { host, port });
        let committed = committed.map(EntryId::from);
        match refusal {
            Some(reason) => Err(io::Error::other(Refusal { reason, is_copy, original, has_lost_data })),
            None => Ok(HandshakeResponse {
                hello: Hello::decode(&hello).ok_or_else(no_response)?,
                is_accepted,
                committed,
            }),
        }
    }
}
