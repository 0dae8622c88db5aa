//! Finds out which process answers at a broker's address, after its connection has closed.
//!
//! A dying process can close its connections before its listener. A dial in between is accepted, and then reset. A live broker
//! can reset a connection too, so a reset proves nothing, and the dial is repeated.
//!
//! The state machine fences a broker after two refusals in a row, but never learns of a reset between them. So after a reset,
//! a dial reports a refusal only if it has seen two in a row itself.

use std::io;

use norn_core::controller::SessionEvent;
use norn_env::{
    clock::{self, Duration},
    tls::HandshakeError,
};
use uuid::Uuid;

/// The number of resets after which a dial ends without a result. A proxy in front of a dead broker may reset every connection.
const RESETS_MAX: usize = 5;
/// The pause between the connection attempts of one dial.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(20);

/// Calls `identify` until a process answers or the address refuses connections. Returns `None` if the attempts prove nothing,
/// so that only the session's timeouts apply.
pub(super) async fn outcome<F>(mut identify: impl FnMut() -> F) -> Option<SessionEvent>
where
    F: Future<Output = io::Result<Uuid>>,
{
    let mut resets = 0;
    let mut follows_reset = false;
    loop {
        match identify().await {
            Ok(incarnation) => return Some(SessionEvent::Hello { incarnation }),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                if !follows_reset {
                    return Some(SessionEvent::DialRefused);
                }
                follows_reset = false;
            }
            Err(error) if is_reset(&error) => {
                resets += 1;
                if resets == RESETS_MAX {
                    return None;
                }
                follows_reset = true;
            }
            Err(_) => return None,
        }
        clock::idle_for(ATTEMPT_PAUSE).await;
    }
}

/// Returns whether the connection may have been accepted, and then reset or closed before the broker answered.
fn is_reset(error: &io::Error) -> bool {
    if let Some(handshake) = HandshakeError::of(error) {
        return matches!(handshake, HandshakeError::PlaintextServer | HandshakeError::Abandoned);
    }
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionAborted
            | io::ErrorKind::BrokenPipe
            | io::ErrorKind::NotConnected
            | io::ErrorKind::UnexpectedEof
    )
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, TimedOut, UnexpectedEof};

    use norn_env::testing::run;

    use super::*;

    const INCARNATION: Uuid = Uuid::from_u128(7);

    fn failed(error: impl Into<io::Error>) -> io::Result<Uuid> {
        Err(error.into())
    }

    /// Returns the outcome of a dial, which must make exactly these attempts.
    async fn outcome_of(attempts: Vec<io::Result<Uuid>>) -> Option<SessionEvent> {
        let mut attempts = attempts.into_iter();
        let event = outcome(|| ready(attempts.next().expect("the dial makes no further attempt"))).await;
        assert_eq!(attempts.len(), 0, "the dial ended early");
        event
    }

    #[test]
    fn a_dial_that_a_dying_process_resets_is_repeated_until_it_is_refused() {
        run(|| async {
            let resets = [
                failed(ConnectionReset),
                failed(UnexpectedEof),
                failed(BrokenPipe),
                failed(HandshakeError::PlaintextServer),
                failed(HandshakeError::Abandoned),
            ];
            for reset in resets {
                let attempts = vec![reset, failed(ConnectionRefused), failed(ConnectionRefused)];
                assert_eq!(outcome_of(attempts).await, Some(SessionEvent::DialRefused));
            }
        });
    }

    #[test]
    fn resets_and_single_refusals_between_them_are_no_evidence_against_a_broker() {
        run(|| async {
            let attempts = (0..RESETS_MAX).map(|_| failed(ConnectionReset)).collect();
            assert_eq!(outcome_of(attempts).await, None);

            let attempts = vec![
                failed(ConnectionReset),
                failed(ConnectionRefused),
                failed(ConnectionReset),
                failed(ConnectionRefused),
                Ok(INCARNATION),
            ];
            assert_eq!(outcome_of(attempts).await, Some(SessionEvent::Hello { incarnation: INCARNATION }));
        });
    }

    #[test]
    fn a_dial_without_a_reset_makes_one_attempt() {
        run(|| async {
            assert_eq!(outcome_of(vec![failed(ConnectionRefused)]).await, Some(SessionEvent::DialRefused));
            assert_eq!(outcome_of(vec![failed(TimedOut)]).await, None);
        });
    }
}
