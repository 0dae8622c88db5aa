//! Extracts a request's effect from its response, and validates the response to a duplicate. It does no I/O.

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::messages::{ApiKey, ConsumerGroupHeartbeatRequest, ProduceRequest};

use super::epochs::Expectation;
use super::fence::{Partitions, partitions};
use crate::client::ProduceResult;
use crate::client::first_error::codes;
use crate::client::wire::decode_response;

#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// Whether the response has no error. For a request in a session, the errors of partitions do not count.
    pub is_accepted: bool,
    /// The base offset of each acknowledged batch, by its partition.
    pub offsets: BTreeMap<i32, i64>,
    /// The assignment that a member of a consumer group got.
    pub assigned: Option<Partitions>,
}

impl Outcome {
    /// Decodes the outcome. Returns `None` if the response is found to be malformed.
    pub fn from_response(key: i16, version: i16, frame: &Bytes) -> Option<Self> {
        let mut outcome = Self::default();
        match ApiKey::try_from(key).ok()? {
            ApiKey::Produce => {
                let response = decode_response::<ProduceRequest>(version, frame.clone()).ok()?;
                let responses = ProduceResult::all(&response);
                let acked = responses.iter().filter(|reply| reply.error == 0);
                outcome.offsets = acked.map(|reply| (reply.partition, reply.base_offset)).collect();
                outcome.is_accepted = outcome.offsets.len() == responses.len();
            }
            ApiKey::ConsumerGroupHeartbeat => {
                let response =
                    decode_response::<ConsumerGroupHeartbeatRequest>(version, frame.clone()).ok()?;
                outcome.is_accepted = response.error_code == 0;
                outcome.assigned = response.assignment.as_ref().map(|assignment| {
                    partitions(
                        assignment.topic_partitions.iter().map(|topic| (topic.topic_id, &topic.partitions)),
                    )
                });
            }
            api @ (ApiKey::Fetch | ApiKey::ShareFetch | ApiKey::ShareAcknowledge) => {
                outcome.is_accepted = codes(api, version, frame)?.first() == Some(&0);
            }
            api => {
                outcome.is_accepted =
                    codes(api, version, frame).unwrap_or_default().iter().all(|code| *code == 0)
            }
        }
        Some(outcome)
    }

    /// Describes the violation in this outcome of a duplicate, if there is one. A stale request must be rejected, and no batch
    /// may be appended twice.
    pub fn breach(&self, expectation: Expectation, original: &Self) -> Option<String> {
        match expectation {
            Expectation::Refuse { accepted } if self.is_accepted => Some(format!(
                "was accepted, although a request with epoch {accepted} had fenced it on this connection"
            )),
            _ => self.offsets.iter().find_map(|(partition, again)| {
                let first = original.offsets.get(partition).filter(|first| *first != again)?;
                Some(format!(
                    "got offset {again} in partition {partition}, but the original got offset {first}"
                ))
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acked(offset: i64) -> Outcome {
        Outcome { is_accepted: true, offsets: [(0, offset)].into(), assigned: None }
    }

    #[test]
    fn a_duplicate_is_refused_or_changes_nothing() {
        let breaches = |expectation| {
            [Outcome::default(), acked(4), acked(9)]
                .map(|again| again.breach(expectation, &acked(4)).is_some())
        };
        assert_eq!(breaches(Expectation::ChangeNothing), [false, false, true]);
        assert_eq!(breaches(Expectation::Refuse { accepted: 2 }), [false, true, true]);
    }
}
