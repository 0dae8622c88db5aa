//! The first frames of a connection of the quorum. They identify both nodes, and state the endpoint of the connecting one.

use std::io;

use bytes::Bytes;
use norn_core::metadata::Endpoint;
use norn_env::clock::Instant;
use norn_quorum::founding::Hello;
use prost::Message;

use super::connection::{open, FrameSink, FrameSource, Purpose};
use crate::security::tls::PeerTransport;

/// What the connecting node says.
#[derive(Clone, Debug)]
pub(super) struct Greeting {
    pub hello: Hello,
    /// Where it accepts connections itself.
    pub endpoint: Endpoint,
}

/// What the accepting node answers.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    pub hello: Hello,
    /// Whether the answering node accepts the connection. If not, it closes the connection, and the connecting node finds the
    /// reason in the Hello.
    pub is_accepted: bool,
}

#[derive(Clone, PartialEq, Message)]
struct GreetingFields {
    #[prost(bytes = "bytes", tag = "1")]
    hello: Bytes,
    #[prost(string, tag = "2")]
    host: String,
    #[prost(uint32, tag = "3")]
    port: u32,
}

#[derive(Clone, PartialEq, Message)]
struct AnswerFields {
    #[prost(bytes = "bytes", tag = "1")]
    hello: Bytes,
    #[prost(bool, tag = "2")]
    is_accepted: bool,
}

fn invalid(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

impl Greeting {
    pub fn encode(&self) -> Bytes {
        let Endpoint { host, port } = self.endpoint.clone();
        GreetingFields { hello: self.hello.encode(), host, port: port.into() }.encode_to_vec().into()
    }

    pub fn decode(frame: &[u8]) -> io::Result<Greeting> {
        let decoded = GreetingFields::decode(frame).ok().and_then(|fields| {
            let endpoint = Endpoint { host: fields.host, port: fields.port.try_into().ok()? };
            Some(Greeting { hello: Hello::decode(&fields.hello)?, endpoint })
        });
        decoded.ok_or_else(|| invalid("the first frame is no greeting of another node"))
    }

    /// Connects to a node for this purpose, and waits for its answer.
    pub async fn send(
        &self,
        transport: &PeerTransport,
        to: &Endpoint,
        purpose: Purpose,
        deadline: Instant,
    ) -> io::Result<(Answer, FrameSource, FrameSink)> {
        let (mut source, mut sink) = open(transport, &to.host, to.port, purpose, deadline).await?;
        sink.push(self.encode());
        sink.flush().await?;
        let answer = Answer::decode(&source.next_by(deadline).await?)?;
        Ok((answer, source, sink))
    }
}

impl Answer {
    pub fn encode(&self) -> Bytes {
        AnswerFields { hello: self.hello.encode(), is_accepted: self.is_accepted }.encode_to_vec().into()
    }

    fn decode(frame: &[u8]) -> io::Result<Answer> {
        let decoded = AnswerFields::decode(frame).ok().and_then(|fields| {
            Some(Answer { hello: Hello::decode(&fields.hello)?, is_accepted: fields.is_accepted })
        });
        decoded.ok_or_else(|| invalid("the first frame is no answer to a greeting"))
    }
}
