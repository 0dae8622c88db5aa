//! Carries requests to the share coordinators of one broker. It replaces Kafka's APIs 83 to 87.

use norn_core::share_state::{
    DeliveryState, Fence, Outcome, Progress, Request, ShareKey, Snapshot, StateBatch, StateError, Version,
};
use norn_protocol::types::{LeaderEpoch, Offset, PartitionIndex};

use super::topic_id;
use crate::rpc::{Address, Method};

impl Method for ShareCall {
    const PATH: &str = "/norn.Broker/ShareState";
    const ADDRESS: Address = Address::OfPeers;
    /// These calls share each connection with the calls to the controller, and must leave HTTP/2 streams free for those.
    const PERMITS: Option<(&str, u64)> = Some(("calls to the share coordinators of other nodes", 256));
    type Response = ShareCallResponse;
}

/// Requests for share-partitions.
pub type ShareRequests = Vec<(ShareKey, Request)>;

#[derive(Clone, PartialEq, prost::Message)]
pub struct ShareCall {
    #[prost(message, repeated, tag = "1")]
    requests: Vec<KeyedRequest>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct KeyedRequest {
    #[prost(string, tag = "1")]
    group: String,
    #[prost(bytes = "vec", tag = "2")]
    topic_id: Vec<u8>,
    #[prost(int32, tag = "3")]
    partition: i32,
    #[prost(oneof = "Kind", tags = "4, 5, 6, 7, 8")]
    kind: Option<Kind>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum Kind {
    /// Whether the batches are wanted.
    #[prost(bool, tag = "4")]
    Read(bool),
    /// A snapshot to write, with the version that it replaces.
    #[prost(message, tag = "5")]
    Write(WireSnapshot),
    #[prost(message, tag = "6")]
    Initialize(Fenced),
    #[prost(message, tag = "7")]
    Ensure(Fenced),
    #[prost(message, tag = "8")]
    Delete(Fenced),
}

#[derive(Clone, PartialEq, prost::Message)]
struct Fenced {
    #[prost(bytes = "vec", tag = "1")]
    log: Vec<u8>,
    #[prost(int32, tag = "2")]
    epoch: i32,
    #[prost(int64, tag = "3")]
    offset: i64,
    #[prost(int64, optional, tag = "4")]
    start_offset: Option<i64>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireSnapshot {
    #[prost(int32, tag = "1")]
    state_epoch: i32,
    #[prost(int32, tag = "2")]
    snapshot_epoch: i32,
    #[prost(sint32, tag = "3")]
    leader_epoch: i32,
    #[prost(int64, optional, tag = "4")]
    start_offset: Option<i64>,
    #[prost(message, repeated, tag = "5")]
    batches: Vec<WireBatch>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireBatch {
    #[prost(int64, tag = "1")]
    first: i64,
    #[prost(int64, tag = "2")]
    last: i64,
    #[prost(int32, tag = "3")]
    state: i32,
    #[prost(int32, tag = "4")]
    delivery_count: i32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ShareCallResponse {
    #[prost(message, repeated, tag = "1")]
    outcomes: Vec<WireOutcome>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireOutcome {
    /// Kafka's error code.
    #[prost(sint32, tag = "1")]
    error: i32,
    #[prost(message, optional, tag = "2")]
    snapshot: Option<WireSnapshot>,
}

impl ShareCall {
    pub fn new(requests: ShareRequests) -> ShareCall {
        let keyed = |(key, request): (ShareKey, Request)| KeyedRequest {
            group: key.group.to_string(),
            topic_id: key.topic_id.0.as_bytes().to_vec(),
            partition: key.partition.0,
            kind: Some(Kind::new(request)),
        };
        ShareCall { requests: requests.into_iter().map(keyed).collect() }
    }

    pub fn into_requests(self) -> Option<ShareRequests> {
        let request = |requested: KeyedRequest| {
            let topic_id = topic_id(&requested.topic_id)?;
            let partition = PartitionIndex(requested.partition);
            Some((
                ShareKey { group: requested.group.into(), topic_id, partition },
                requested.kind?.into_request()?,
            ))
        };
        self.requests.into_iter().map(request).collect()
    }
}

impl Kind {
    fn new(request: Request) -> Kind {
        match request {
            Request::Read => Kind::Read(true),
            Request::Summarize => Kind::Read(false),
            Request::Write { replaces, leader_epoch, progress } => {
                Kind::Write(WireSnapshot::new(Snapshot { version: replaces, leader_epoch, progress }))
            }
            Request::Initialize { fence, start_offset } => Kind::Initialize(Fenced::new(fence, start_offset)),
            Request::Ensure { fence, start_offset } => Kind::Ensure(Fenced::new(fence, start_offset)),
            Request::Delete { fence } => Kind::Delete(Fenced::new(fence, None)),
        }
    }

    fn into_request(self) -> Option<Request> {
        Some(match self {
            Kind::Read(true) => Request::Read,
            Kind::Read(false) => Request::Summarize,
            Kind::Write(written) => {
                let Snapshot { version, leader_epoch, progress } = written.into_snapshot()?;
                Request::Write { replaces: version, leader_epoch, progress }
            }
            Kind::Initialize(requested) => Request::Initialize {
                fence: requested.fence()?,
                start_offset: requested.start_offset.map(Offset),
            },
            Kind::Ensure(requested) => Request::Ensure {
                fence: requested.fence()?,
                start_offset: requested.start_offset.map(Offset),
            },
            Kind::Delete(requested) => Request::Delete { fence: requested.fence()? },
        })
    }
}

impl Fenced {
    fn new(fence: Fence, start_offset: Option<Offset>) -> Fenced {
        let Fence { log, epoch, offset } = fence;
        let start_offset = start_offset.map(|offset| offset.0);
        Fenced { log: log.0.as_bytes().to_vec(), epoch: epoch.0, offset: offset.0, start_offset }
    }

    fn fence(&self) -> Option<Fence> {
        Some(Fence { log: topic_id(&self.log)?, epoch: LeaderEpoch(self.epoch), offset: Offset(self.offset) })
    }
}

impl WireSnapshot {
    fn new(snapshot: Snapshot) -> WireSnapshot {
        let Snapshot { version, leader_epoch, progress } = snapshot;
        let batch = |batch: StateBatch| WireBatch {
            first: batch.first.0,
            last: batch.last.0,
            state: batch.state as i32,
            delivery_count: batch.delivery_count.into(),
        };
        WireSnapshot {
            state_epoch: version.state_epoch,
            snapshot_epoch: version.snapshot_epoch,
            leader_epoch: leader_epoch.0,
            start_offset: progress.start_offset.map(|offset| offset.0),
            batches: progress.batches.into_iter().map(batch).collect(),
        }
    }

    fn into_snapshot(self) -> Option<Snapshot> {
        let batch = |batch: WireBatch| {
            Some(StateBatch {
                first: Offset(batch.first),
                last: Offset(batch.last),
                state: DeliveryState::from_code(batch.state.try_into().ok()?)?,
                delivery_count: batch.delivery_count.try_into().ok()?,
            })
        };
        let batches = self.batches.into_iter().map(batch).collect::<Option<_>>()?;
        Some(Snapshot {
            version: Version { state_epoch: self.state_epoch, snapshot_epoch: self.snapshot_epoch },
            leader_epoch: LeaderEpoch(self.leader_epoch),
            progress: Progress { start_offset: self.start_offset.map(Offset), batches },
        })
    }
}

impl ShareCallResponse {
    pub fn new(outcomes: Vec<Outcome>) -> ShareCallResponse {
        let outcome = |outcome: Outcome| match outcome {
            Ok(snapshot) => WireOutcome { error: 0, snapshot: snapshot.map(WireSnapshot::new) },
            Err(error) => WireOutcome { error: error.error_code().code().into(), snapshot: None },
        };
        ShareCallResponse { outcomes: outcomes.into_iter().map(outcome).collect() }
    }

    /// An outcome that this build does not understand counts as unknown.
    pub fn into_outcomes(self) -> Vec<Outcome> {
        let outcome = |WireOutcome { error, snapshot }| match error {
            0 => snapshot.map(|snapshot| snapshot.into_snapshot().ok_or(StateError::Unavailable)).transpose(),
            _ => {
                let known =
                    StateError::ALL.into_iter().find(|known| i32::from(known.error_code().code()) == error);
                Err(known.unwrap_or(StateError::Unavailable))
            }
        };
        self.outcomes.into_iter().map(outcome).collect()
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::TopicId;
    use prost::Message;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn requests_and_outcomes_arrive_as_they_were_sent() {
        let topic_id = TopicId(Uuid::from_u128(7));
        let key = ShareKey { group: "jobs".into(), topic_id, partition: PartitionIndex(3) };
        let fence = Fence { log: topic_id, epoch: LeaderEpoch(2), offset: Offset(40) };
        let state = DeliveryState::Archived;
        let batches = vec![StateBatch { first: Offset(1), last: Offset(4), state, delivery_count: 2 }];
        let progress = Progress { start_offset: Some(Offset::ZERO), batches };
        let version = Version { state_epoch: 40, snapshot_epoch: -1 };
        let leader_epoch = LeaderEpoch::NONE;
        let requests = [
            Request::Read,
            Request::Summarize,
            Request::Write { replaces: version, leader_epoch, progress: progress.clone() },
            Request::Initialize { fence, start_offset: None },
            Request::Initialize { fence, start_offset: Some(Offset::ZERO) },
            Request::Ensure { fence, start_offset: None },
            Request::Ensure { fence, start_offset: Some(Offset::ZERO) },
            Request::Delete { fence },
        ];
        let requests: Vec<_> = requests.map(|request| (key.clone(), request)).into_iter().collect();
        let call = ShareCall::decode(&ShareCall::new(requests.clone()).encode_to_vec()[..]).unwrap();
        assert_eq!(call.into_requests(), Some(requests));

        let mut outcomes = vec![Ok(None), Ok(Some(Snapshot { version, leader_epoch, progress }))];
        outcomes.extend(StateError::ALL.map(Err));
        let response =
            ShareCallResponse::decode(&ShareCallResponse::new(outcomes.clone()).encode_to_vec()[..]).unwrap();
        assert_eq!(response.into_outcomes(), outcomes);
    }
}
