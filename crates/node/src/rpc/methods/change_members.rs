//! Forwards an operator's membership change to the leader of the quorum.

use norn_core::controller::Failure;
use norn_protocol::ErrorCode;
use norn_quorum::Change;

use crate::rpc::{Address, Method};

impl Method for ChangeRequest {
    const PATH: &str = "/norn.Quorum/ChangeMembers";
    const ADDRESS: Address = Address::OfPeers;
    const AWAITS_SERVICE: bool = true;
    const IS_REPEATABLE: bool = false;
    type Response = ChangeResponse;
}

const PROMOTE: u32 = 1;
const DEMOTE: u32 = 2;
const END: u32 = 3;

#[derive(Clone, PartialEq, prost::Message)]
pub struct ChangeRequest {
    #[prost(uint32, tag = "1")]
    pub kind: u32,
    #[prost(uint64, tag = "2")]
    node: u64,
}

/// The leader's decision. Without one, the call fails.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ChangeResponse {
    /// Kafka's error code; 0 if the change is made.
    #[prost(int32, tag = "1")]
    pub error_code: i32,
    #[prost(string, tag = "2")]
    pub reason: String,
}

impl From<Change> for ChangeRequest {
    fn from(change: Change) -> ChangeRequest {
        match change {
            Change::Promote(node) => ChangeRequest { kind: PROMOTE, node },
            Change::Demote(node) => ChangeRequest { kind: DEMOTE, node },
            Change::End(node) => ChangeRequest { kind: END, node },
        }
    }
}

impl ChangeRequest {
    pub fn change(&self) -> Option<Change> {
        match self.kind {
            PROMOTE => Some(Change::Promote(self.node)),
            DEMOTE => Some(Change::Demote(self.node)),
            END => Some(Change::End(self.node)),
            _ => None,
        }
    }
}

impl ChangeResponse {
    pub fn into_outcome(self) -> Result<(), Failure> {
        match ErrorCode::try_from_code(i16::try_from(self.error_code).unwrap_or(-1)) {
            Some(code) => Err(Failure { code, message: self.reason }),
            None => Ok(()),
        }
    }
}
