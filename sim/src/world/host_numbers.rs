//! The addresses of the hosts that are neither brokers nor clients of the plan. Each is `10.0.99.NUMBER`.
//!
//! Two hosts with one number would share an address, so all numbers are allocated here, in ascending order. A new host takes an
//! unused number. Changing an existing number can change the traces of seeds.

use std::net::{IpAddr, Ipv4Addr};

pub const SETUP: u8 = 1;
pub const READER: u8 = 2;
pub const FAILOVER: u8 = 3;
pub const CONFORMANCE: u8 = 4;
pub const SLOW_NETWORK: u8 = 8;
pub const SLOW_DISKS: u8 = 17;
pub const NODE_DOWN: u8 = 20;
pub const OPERATOR: u8 = 30;
pub const THROTTLE: u8 = 31;
pub const CHANGES_END: u8 = 32;
pub const RESTORE: u8 = 33;
pub const STORE_SCENARIO: u8 = 34;
pub const RECLAIMS: u8 = 35;
pub const BALANCE: u8 = 36;
pub const VISITOR: u8 = 40;
pub const TOKEN_PROVIDER: u8 = 50;
pub const AUTH_SETUP: u8 = 51;
pub const AUTH_ENFORCEMENT: u8 = 52;
pub const SCANNER: u8 = 77;
pub const SOURCE_CLIENTS: u8 = 110;
pub const SOURCE_OPERATOR: u8 = 111;
pub const MIRROR_CLIENTS: u8 = 112;
pub const LIVENESS_CLIENTS: u8 = 121;
pub const LIVENESS_ADMIN: u8 = 122;
pub const LIVENESS_PRODUCER: u8 = 123;
/// The producer of the first clone in `faults::copies`. All higher numbers are reserved for those of later clones.
pub const FIRST_CLONE_PRODUCER: u8 = 140;

/// The address of the host with this number.
pub const fn address(number: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 99, number))
}
