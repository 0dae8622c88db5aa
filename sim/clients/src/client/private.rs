//! Norn's private API, which `norn node` and `norn cluster balance` use: JSON between Kafka's oldest headers.

use std::collections::VecDeque;
use std::net::SocketAddr;

use bytes::{BufMut, Bytes, BytesMut};
use norn_env::clock::{self, Instant};
use norn_env::net::Stream;
use norn_env::task;
use serde_json::Value;

use super::access::Access;
use super::error::CallError;
use super::wire::next_frame;

const KEY: i16 = 30_000;
const CORRELATION: i32 = 1;
/// Key, version, correlation id, and a client id that is null.
const HEADER_LEN: usize = 10;

/// Sends one command over a connection of its own, and returns the answer.
pub async fn call_private(addr: SocketAddr, command: &Value, deadline: Instant) -> Result<Value, CallError> {
    let stream = Access::of(addr).connect(deadline).await.map_err(|_| CallError::Lost)?;
    let exchange = clock::timeout_at(deadline, exchange(stream, frame(command)));
    let answer = task::wait(|| format!("the answer to {command}"), exchange).await;
    answer.unwrap_or(Err(CallError::TimedOut))
}

fn frame(command: &Value) -> Bytes {
    let (body, mut frame) = (command.to_string(), BytesMut::new());
    frame.put_u32((HEADER_LEN + body.len()) as u32);
    frame.put_i16(KEY);
    frame.put_i16(0);
    frame.put_i32(CORRELATION);
    frame.put_i16(-1);
    frame.put_slice(body.as_bytes());
    frame.freeze()
}

async fn exchange(stream: Stream, request: Bytes) -> Result<Value, CallError> {
    let (mut reader, mut writer) = stream.split();
    writer.write_all(&mut VecDeque::from([request])).await.map_err(|_| CallError::Lost)?;
    let mut received = BytesMut::new();
    loop {
        if let Some((_, frame)) = next_frame(&mut received).map_err(CallError::Malformed)? {
            let body = &frame[CORRELATION.to_be_bytes().len()..];
            return serde_json::from_slice(body).map_err(|error| CallError::Malformed(error.to_string()));
        }
        if !reader.read_buf(&mut received).await.is_ok_and(|read| read > 0) {
            return Err(CallError::Lost);
        }
    }
}
