//! Describes a client's requests and their failures for a finding.

use std::fmt;
use std::net::SocketAddr;

use norn_env::clock::Instant;

use crate::broker_name;
use crate::client::CallError;

/// A request, or an attempt to connect.
#[derive(Clone, Debug)]
pub struct SentRequest {
    pub(super) name: String,
    pub(super) address: Option<SocketAddr>,
    pub sent: Instant,
}

/// Why a round has failed.
#[derive(Clone, Debug)]
pub struct Failure {
    pub(super) request: SentRequest,
    pub(super) cause: Cause,
}

#[derive(Clone, Debug)]
pub(super) enum Cause {
    NoResponse(CallError),
    UnreachableLeader(CallError),
    ErrorCode(i16),
    NoLeader,
    NoRecords,
}

impl Failure {
    pub(super) fn error_code(&self) -> Option<i16> {
        match self.cause {
            Cause::ErrorCode(error) => Some(error),
            _ => None,
        }
    }
}

impl fmt::Display for SentRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        // The last byte of a broker's address is its node id.
        if let Some(SocketAddr::V4(address)) = self.address {
            write!(f, " at {}", broker_name(usize::from(address.ip().octets()[3]) - 1))?;
        }
        Ok(())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.request)?;
        match &self.cause {
            Cause::NoResponse(error) | Cause::UnreachableLeader(error) => write!(f, "{error}"),
            Cause::ErrorCode(error) => write!(f, "error {error}"),
            Cause::NoLeader => f.write_str("no leader"),
            Cause::NoRecords => f.write_str("no records"),
        }
    }
}
