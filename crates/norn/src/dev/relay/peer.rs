//! Relays a connection between two nodes. It can hold back the records that leaders replicate, and then drops them.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;

use bytes::BytesMut;
use futures::future::try_join;
use norn_env::net::{ReadHalf, Stream, WriteHalf};
use norn_env::{clock, select};

use super::CONNECT_TIMEOUT;
use crate::dev::faults::SharedSchedule;

/// The first bytes of a connection for records. The quorum has other connections, which no fault holds back.
const REPLICATION: &[u8] = b"REPL";
const BUFFER_BYTES: usize = 64 << 10;

pub async fn serve(peer: Stream, address: SocketAddr, shared_schedule: SharedSchedule) {
    // Both nodes learn of an error by the end of their connections.
    let _closed = relay(peer, address, shared_schedule).await;
}

async fn relay(peer: Stream, address: SocketAddr, shared_schedule: SharedSchedule) -> io::Result<()> {
    let deadline = clock::now() + CONNECT_TIMEOUT;
    let (mut from_node, mut to_node) = Stream::connect(address, deadline).await?.split();
    let (mut from_peer, mut to_peer) = peer.split();

    let mut first = BytesMut::with_capacity(BUFFER_BYTES);
    while first.len() < REPLICATION.len() {
        if clock::timeout_at(deadline, from_peer.read_buf(&mut first)).await?? == 0 {
            return Ok(());
        }
    }
    let is_replication = first.starts_with(REPLICATION);

    let inbound = copy(first, &mut from_peer, &mut to_node);
    let outbound = copy(BytesMut::new(), &mut from_node, &mut to_peer);
    select! {
        () = shared_schedule.until(|schedule| schedule.holds_replication()), if is_replication => {}
        copied = try_join(inbound, outbound) => return copied.map(drop),
    }
    // The unread bytes go with the connection. The leaders that survive connect again, and repeat theirs.
    shared_schedule.until(|schedule| !schedule.holds_replication()).await;
    Ok(())
}

/// Copies the bytes in `buffer`, and then one direction up to its end.
async fn copy(mut buffer: BytesMut, from: &mut ReadHalf, to: &mut WriteHalf) -> io::Result<()> {
    loop {
        if !buffer.is_empty() {
            to.write_all(&mut VecDeque::from([buffer.split().freeze()])).await?;
        }
        buffer.reserve(BUFFER_BYTES);
        if from.read_buf(&mut buffer).await? == 0 {
            return to.shutdown().await;
        }
    }
}
