//! Connects to whichever address of a host accepts first (RFC 8305), so that a silent address does not take the whole deadline.

use std::io;

use futures::stream::{FuturesUnordered, StreamExt};

use super::Stream;
use super::resolver::Addresses;
use crate::clock::{self, Duration, Instant};

/// How long a connection attempt runs before the next address is tried in parallel. It is shortened to fit all within the
/// deadline.
const HEAD_START: Duration = Duration::from_millis(250);

/// Returns the first connection that succeeds. If all attempts fail, returns the most informative error.
pub(super) async fn connect_to_any(addresses: Addresses, port: u16, deadline: Instant) -> io::Result<Stream> {
    let Addresses { all, is_first_proven } = addresses;
    let head_start =
        HEAD_START.min(deadline.saturating_duration_since(clock::now()) / (2 * all.len() as u32));
    let mut untried = all.into_iter().enumerate();
    let mut attempts = FuturesUnordered::new();
    let mut errors = vec![];
    loop {
        if let Some((index, mut addr)) = untried.next() {
            addr.set_port(port);
            attempts.push(async move { (index, Stream::connect(addr, deadline).await) });
        }
        let ended = match untried.len() {
            0 => Ok(attempts.next().await),
            _ => clock::timeout_at(clock::now() + head_start, attempts.next()).await,
        };
        match ended {
            Ok(Some((_, Ok(stream)))) => return Ok(stream),
            Ok(Some((index, Err(error)))) => errors.push((is_first_proven && index == 0, error)),
            Ok(None) => break,
            Err(_) => {}
        }
    }

    // Callers treat a refused connection as proof that the process has exited. But the process may still listen at an address
    // that did not respond. So a refusal is conclusive only if it comes from the address that accepted the last connection.
    let weight = |(is_proven, error): &(bool, io::Error)| {
        (
            *is_proven,
            error.kind() == io::ErrorKind::TimedOut,
            error.kind() == io::ErrorKind::ConnectionRefused,
        )
    };
    Err(errors.into_iter().max_by_key(weight).expect("a host has an address").1)
}
