//! Scenarios with too many connections, idle connections, and slow connections.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest};
use norn_env::clock;
use norn_env::task::Tasks;

use super::session::{CLUSTER, KNOWN_WITHIN, Session, Stop, ensure};
use crate::client::{Access, BareConnection};

pub const IDLE_MAX: &str = "connections.max.idle.ms";
/// The number and size of the slow requests. Together they exceed the default memory for large requests, but never the connection
/// limit.
const SLOW_REQUESTS: usize = 27;
const SLOW_REQUEST_BYTES: i32 = 1_000_000;
/// A broker tolerates a lag of 5 s, and then disconnects within 2 s.
const SLOW_PEER_STAYS: std::ops::Range<Duration> = Duration::from_millis(4_500)..Duration::from_secs(9);

/// Checks that a broker accepts exactly `max.connections.per.ip` connections, and another once one has closed.
pub async fn limit(session: &mut Session) -> Result<(), Stop> {
    session.set(CLUSTER, "max.connections.per.ip", Some("3")).await?;
    // The session has the first connection.
    let _second = session.other_client().await?;
    let third = session.other_client().await?;
    ensure(
        session.other_client().await.is_err(),
        "a fourth connection is served with max.connections.per.ip=3",
    )?;
    drop(third);
    clock::sleep(KNOWN_WITHIN).await;
    ensure(session.other_client().await.is_ok(), "a connection is rejected below max.connections.per.ip")
}

/// Checks that a broker closes an idle connection after `connections.max.idle.ms`, and keeps an active one open.
pub async fn idle(session: &mut Session) -> Result<(), Stop> {
    let idle_max = session.duration(IDLE_MAX).await?;
    let used = session.cluster.connect(session.address()).await?;
    let mut other = session.other_client().await?;
    let idle = other.any().await;
    let began = clock::now();
    while idle.is_open() && clock::now() - began < idle_max + KNOWN_WITHIN {
        session.call(0, &ApiVersionsRequest::default()).await?;
        clock::sleep(Duration::from_secs(1)).await;
    }
    ensure(!idle.is_open(), format!("a connection is still open although it was idle for {idle_max:?}"))?;
    ensure(
        clock::now() - began + KNOWN_WITHIN > idle_max,
        format!("an idle connection is closed before {idle_max:?}"),
    )?;
    ensure(used.is_open(), "a connection is closed although it is used each second")
}

/// Lets peers reserve all memory for large requests and then stall. Small requests must still be served, a stalled peer must be
/// disconnected in time, and the memory must be free afterwards.
pub async fn slow_requests(session: &mut Session) -> Result<(), Stop> {
    let mut peers = Tasks::new();
    let began = clock::now();
    for _ in 0..SLOW_REQUESTS {
        peers.spawn("slow peer", begin_large_request(session.address()));
    }
    clock::sleep(Duration::from_secs(1)).await;
    session.call(0, &ApiVersionsRequest::default()).await?;
    ensure(
        clock::now() - began < SLOW_PEER_STAYS.start,
        "a small request waits for the memory of large ones",
    )?;

    let _ = clock::timeout_at(began + 2 * SLOW_PEER_STAYS.end, peers.join_next()).await;
    let stayed = clock::now() - began;
    ensure(
        SLOW_PEER_STAYS.contains(&stayed),
        format!("slow peers stayed connected for {stayed:?} while others wait for their memory"),
    )?;
    drop(peers);
    session.cluster.hang_up();
    session
        .call(3, &ApiVersionsRequest::default().with_client_software_name("x".repeat(30_000).into()))
        .await?;
    Ok(())
}

/// Sends the first bytes of a request, and returns when the connection ends.
async fn begin_large_request(broker: SocketAddr) -> std::io::Result<usize> {
    let entered = Access::of(broker).enter(clock::now() + 2 * KNOWN_WITHIN).await;
    let BareConnection { mut reader, mut writer } = entered.map_err(std::io::Error::other)?;
    let mut bytes = BytesMut::new();
    bytes.put_i32(SLOW_REQUEST_BYTES);
    bytes.put_i16(ApiKey::Metadata as i16);
    bytes.put_bytes(0, 8);
    writer.write_all(&mut VecDeque::from([bytes.freeze()])).await?;
    reader.read_buf(&mut BytesMut::with_capacity(1)).await
}
