//! The encoding of a Hello, with tagged fields: a newer build may add some, and an older one ignores them.

use super::hello::{Hello, HelloLog, Identity, ProtocolVersions};
use crate::members::{InitialVoters, Members};
use bytes::Bytes;
use prost::Message as _;
use uuid::Uuid;

#[derive(Clone, PartialEq, prost::Message)]
struct HelloFields {
    #[prost(uint64, tag = "1")]
    node: u64,
    #[prost(bytes = "vec", tag = "2")]
    directory: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    incarnation: Vec<u8>,
    #[prost(uint32, tag = "4")]
    protocol_min: u32,
    #[prost(uint32, tag = "5")]
    protocol_max: u32,
    #[prost(string, optional, tag = "6")]
    cluster_id: Option<String>,
    #[prost(uint64, optional, tag = "7")]
    raft_id: Option<u64>,
    /// The members that a node with a log knows. A node without a log sends the next two fields instead.
    #[prost(bytes = "vec", optional, tag = "8")]
    members: Option<Vec<u8>>,
    #[prost(uint64, repeated, tag = "9")]
    stated: Vec<u64>,
    /// The proposed initial voters. Empty until the node has heard from all other voters; a real proposal is never empty.
    #[prost(message, repeated, tag = "10")]
    proposed: Vec<InitialVoterFields>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct InitialVoterFields {
    #[prost(uint64, tag = "1")]
    node: u64,
    #[prost(bytes = "vec", tag = "2")]
    directory: Vec<u8>,
}

impl Hello {
    pub fn encode(&self) -> Bytes {
        let Identity { node, directory, incarnation, protocol, cluster_id } = &self.from;
        let mut fields = HelloFields {
            node: *node,
            directory: directory.as_bytes().to_vec(),
            incarnation: incarnation.as_bytes().to_vec(),
            protocol_min: protocol.min.into(),
            protocol_max: protocol.max.into(),
            cluster_id: cluster_id.clone(),
            raft_id: self.raft_id,
            ..HelloFields::default()
        };
        match &self.log {
            HelloLog::Bootstrapped(members) => fields.members = Some(members.encode().to_vec()),
            HelloLog::Unfounded { stated, proposed } => {
                fields.stated = stated.iter().copied().collect();
                let initial_voter = |(node, directory): (&u64, &Uuid)| InitialVoterFields {
                    node: *node,
                    directory: directory.as_bytes().to_vec(),
                };
                fields.proposed = proposed.iter().flatten().map(initial_voter).collect();
            }
        }
        fields.encode_to_vec().into()
    }

    /// Decodes another node's Hello; `None` if the bytes are no Hello.
    pub fn decode(bytes: &[u8]) -> Option<Hello> {
        let fields = HelloFields::decode(bytes).ok()?;
        let from = Identity {
            node: fields.node,
            directory: Uuid::from_slice(&fields.directory).ok()?,
            incarnation: Uuid::from_slice(&fields.incarnation).ok()?,
            protocol: ProtocolVersions {
                min: fields.protocol_min.try_into().ok()?,
                max: fields.protocol_max.try_into().ok()?,
            },
            cluster_id: fields.cluster_id,
        };
        // A newer node's members may be unreadable here. Skipping them lets the rejection name the real cause,
        // the protocol version.
        let is_newer = from.protocol.min > ProtocolVersions::OF_THIS_BUILD.max;
        let log = match fields.members {
            Some(members) if !is_newer => HelloLog::Bootstrapped(Members::decode(&members).ok()?),
            _ => {
                let initial_voter = |fields: InitialVoterFields| {
                    Some((fields.node, Uuid::from_slice(&fields.directory).ok()?))
                };
                let proposed: InitialVoters =
                    fields.proposed.into_iter().map(initial_voter).collect::<Option<InitialVoters>>()?;
                HelloLog::Unfounded {
                    stated: fields.stated.into_iter().collect(),
                    proposed: if proposed.is_empty() { None } else { Some(proposed) },
                }
            }
        };
        Some(Hello { from, raft_id: fields.raft_id, log })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_hello_reads_back_as_written() {
        let initial_voters: InitialVoters = [(1, Uuid::max()), (7, Uuid::nil())].into();
        let from = Identity {
            node: 7,
            directory: Uuid::nil(),
            incarnation: Uuid::max(),
            protocol: ProtocolVersions { min: 1, max: 3 },
            cluster_id: Some("c".to_owned()),
        };
        let stated = [1, 7].into();
        for log in [
            HelloLog::Bootstrapped(Members::bootstrapped_with(&initial_voters)),
            HelloLog::Unfounded { stated, proposed: Some(initial_voters) },
            HelloLog::Unfounded { stated: [7].into(), proposed: None },
        ] {
            let hello = Hello { from: from.clone(), raft_id: Some(2), log };
            assert_eq!(Hello::decode(&hello.encode()), Some(hello));
        }
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn any_bytes_are_decoded_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..80)) {
            let _ = Hello::decode(&bytes);
        }
    }
}
