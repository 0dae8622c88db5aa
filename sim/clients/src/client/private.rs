//! Norn's private API, which `norn node` and `norn cluster balance` use. Its messages are JSON bodies with Kafka's oldest
//! headers.

use std::net::SocketAddr;

use bytes::{BufMut, Bytes, BytesMut};
use norn_env::clock::{self, Instant};
use norn_env::task;
use serde_json::Value;

use super::{Access, CallError};

const KEY: i16 = 30_000;
const CORRELATION: i32 = 1;
/// The length of the request header: API key, version, correlation id, and a null client id.
const HEADER_LEN: usize = 10;

/// Sends one command over a connection of its own, and returns the response.
pub async fn call_private(addr: SocketAddr, command: &Value, deadline: Instant) -> Result<Value, CallError> {
    let mut connection = Access::of(addr).enter(deadline).await?;
    let exchange = clock::timeout_at(deadline, connection.round_trip(frame(command)));
    let response = task::wait(|| format!("the answer to {command}"), exchange).await;
    let response = response.unwrap_or(Err(CallError::TimedOut))?;
    let body = response.get(CORRELATION.to_be_bytes().len()..).unwrap_or_default();
    serde_json::from_slice(body).map_err(|error| CallError::Malformed(error.to_string()))
}

fn frame(command: &Value) -> Bytes {
    let body = command.to_string();
    let mut frame = BytesMut::new();
    frame.put_u32((HEADER_LEN + body.len()) as u32);
    frame.put_i16(KEY);
    frame.put_i16(0);
    frame.put_i32(CORRELATION);
    frame.put_i16(-1);
    frame.put_slice(body.as_bytes());
    frame.freeze()
}
