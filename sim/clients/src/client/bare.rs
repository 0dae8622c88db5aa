//! A connection with one request at a time. It negotiates no versions and records no events. Callers set the deadlines.

use std::collections::VecDeque;

use bytes::{Buf, Bytes, BytesMut};
use kafka_protocol::protocol::Request;
use norn_env::net::{ReadHalf, Stream, WriteHalf};

use super::error::CallError;
use super::sasl::{Exchange, Login, Session};
use super::wire::{decode_response, encode_request};

pub struct BareConnection {
    pub reader: ReadHalf,
    pub writer: WriteHalf,
}

impl BareConnection {
    pub fn new(stream: Stream) -> Self {
        let (reader, writer) = stream.split();
        Self { reader, writer }
    }

    pub async fn log_in(&mut self, login: Login) -> Result<Session, CallError> {
        let mut exchange = Exchange::new(login);
        loop {
            if let Some(session) = self.step(&mut exchange).await? {
                return Ok(session);
            }
        }
    }

    /// Makes the next round trip of a login.
    pub async fn step(&mut self, exchange: &mut Exchange) -> Result<Option<Session>, CallError> {
        let response = self.round_trip(exchange.request(0)?).await?;
        exchange.take(response)
    }

    pub async fn call<R: Request>(&mut self, version: i16, request: R) -> Result<R::Response, CallError> {
        let frame = encode_request(0, version, "bare", &request).map_err(CallError::Malformed)?;
        decode_response::<R>(version, self.round_trip(frame).await?).map_err(CallError::Malformed)
    }

    /// Sends a frame, and returns the response frame without its size prefix.
    pub(super) async fn round_trip(&mut self, frame: Bytes) -> Result<Bytes, CallError> {
        self.writer.write_all(&mut VecDeque::from([frame])).await.map_err(|_| CallError::Lost)?;
        let mut received = BytesMut::new();
        loop {
            let size = received.first_chunk().map(|size| u32::from_be_bytes(*size) as usize);
            if size.is_some_and(|size| received.len() >= size_of::<u32>() + size) {
                received.advance(size_of::<u32>());
                return Ok(received.freeze());
            }
            if !self.reader.read_buf(&mut received).await.is_ok_and(|read| read > 0) {
                return Err(CallError::Lost);
            }
        }
    }
}
