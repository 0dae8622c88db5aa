//! Carries the calls between transaction coordinators and the leaders of partitions.

use norn_core::txn::{Marker, TxnCoordinatorState, Verification};
use norn_env::clock::Instant;
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, NodeId, Offset, PartitionIndex, ProducerEpoch, ProducerId},
};

use super::topic_id;
use crate::rpc::{Address, Calls, Method};

impl Method for TxnCall {
    const PATH: &str = "/norn.Broker/Transactions";
    const ADDRESS: Address = Address::OfPeers;
    /// Verifications may use half of the concurrent calls that one connection allows.
    const PERMITS: Option<(&str, u64)> = Some(("verifications at other nodes", 512));
    type Response = TxnCallResponse;

    /// Verifications may wait for markers, so markers must not wait for the permits of verifications.
    fn takes_permit(&self) -> bool {
        matches!(self.question, Some(Question::Verify(_)))
    }
}

impl Question {
    /// Asks this broker or another. The error is NETWORK_EXCEPTION if there is no response by the deadline.
    pub async fn ask(
        self,
        calls: &Calls,
        node: NodeId,
        deadline: Instant,
    ) -> Result<TxnCallResponse, ErrorCode> {
        let response = calls.ask(node, TxnCall { question: Some(self) }, deadline).await;
        response.ok_or(ErrorCode::NetworkException)
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct TxnCall {
    #[prost(oneof = "Question", tags = "1, 2, 3, 4")]
    pub question: Option<Question>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Question {
    #[prost(message, tag = "1")]
    Verify(Verify),
    #[prost(message, tag = "2")]
    WriteMarkers(WriteMarkers),
    #[prost(message, tag = "3")]
    FindOpen(FindOpen),
    /// Asks a partition's leader below which offset its producers have expired.
    #[prost(message, tag = "4")]
    ActiveFrom(Target),
}

/// A [`Verification`], for the coordinator of its transactional id.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Verify {
    #[prost(string, tag = "1")]
    transactional_id: String,
    #[prost(int64, tag = "2")]
    producer_id: i64,
    #[prost(int32, tag = "3")]
    producer_epoch: i32,
    #[prost(string, tag = "4")]
    topic: String,
    #[prost(bytes = "vec", tag = "5")]
    topic_id: Vec<u8>,
    #[prost(int32, tag = "6")]
    partition: i32,
    #[prost(bool, tag = "7")]
    adds: bool,
}

impl Verify {
    pub fn new(verification: &Verification) -> Verify {
        Verify {
            transactional_id: verification.transactional_id.to_string(),
            producer_id: verification.producer_id.0,
            producer_epoch: verification.producer_epoch.0.into(),
            topic: verification.topic.to_string(),
            topic_id: verification.topic_id.0.as_bytes().to_vec(),
            partition: verification.partition.0,
            adds: verification.adds,
        }
    }

    pub fn verification(self) -> Option<Verification> {
        Some(Verification {
            transactional_id: self.transactional_id.into(),
            producer_id: ProducerId(self.producer_id),
            producer_epoch: ProducerEpoch(self.producer_epoch.try_into().ok()?),
            topic: self.topic.into(),
            topic_id: topic_id(&self.topic_id)?,
            partition: PartitionIndex(self.partition),
            adds: self.adds,
        })
    }
}

/// A [`Marker`], for partitions that one broker leads.
#[derive(Clone, PartialEq, prost::Message)]
pub struct WriteMarkers {
    #[prost(int64, tag = "1")]
    producer_id: i64,
    #[prost(int32, tag = "2")]
    producer_epoch: i32,
    #[prost(bool, tag = "3")]
    is_commit: bool,
    #[prost(int32, tag = "4")]
    coordinator_epoch: i32,
    #[prost(int64, tag = "5")]
    prepare_offset: i64,
    #[prost(message, repeated, tag = "6")]
    pub targets: Vec<Target>,
}

impl WriteMarkers {
    pub fn new(marker: Marker, targets: Vec<Target>) -> WriteMarkers {
        WriteMarkers {
            producer_id: marker.producer_id.0,
            producer_epoch: marker.producer_epoch.0.into(),
            is_commit: marker.is_commit,
            coordinator_epoch: marker.coordinator_epoch.0,
            prepare_offset: marker.prepare_offset.0,
            targets,
        }
    }

    pub fn marker(&self) -> Option<Marker> {
        Some(Marker {
            producer_id: ProducerId(self.producer_id),
            producer_epoch: ProducerEpoch(self.producer_epoch.try_into().ok()?),
            is_commit: self.is_commit,
            coordinator_epoch: LeaderEpoch(self.coordinator_epoch),
            prepare_offset: Offset(self.prepare_offset),
        })
    }
}

/// A partition, and its leader epoch in the sender's image.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Target {
    #[prost(bytes = "vec", tag = "1")]
    pub topic_id: Vec<u8>,
    #[prost(int32, tag = "2")]
    pub partition: i32,
    #[prost(int32, tag = "3")]
    pub leader_epoch: i32,
}

/// Asks some coordinators of one broker whether they have an open transaction of a producer with a partition.
#[derive(Clone, PartialEq, prost::Message)]
pub struct FindOpen {
    #[prost(int64, tag = "1")]
    pub producer_id: i64,
    #[prost(string, tag = "2")]
    pub topic: String,
    #[prost(int32, tag = "3")]
    pub partition: i32,
    /// Partitions of `__transaction_state`.
    #[prost(int32, repeated, tag = "4")]
    pub coordinators: Vec<i32>,
    /// The producer's ongoing transaction of this epoch is aborted first.
    #[prost(int32, optional, tag = "5")]
    pub abort_epoch: Option<i32>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct TxnCallResponse {
    /// Kafka's error codes: one per target for a marker write, and otherwise a single one.
    #[prost(sint32, repeated, tag = "1")]
    errors: Vec<i32>,
    /// The coordinator's epoch, in the response to a verification.
    #[prost(int32, tag = "2")]
    pub coordinator_epoch: i32,
    /// Whether the transaction is open, in the response to a search.
    #[prost(bool, tag = "3")]
    is_open: bool,
    /// The remaining fields of a search's [`TxnCoordinatorState`], the coordinator's state for the producer.
    #[prost(int32, optional, tag = "4")]
    producer_epoch: Option<i32>,
    #[prost(bool, tag = "5")]
    has_own_epoch: bool,
    #[prost(sint32, optional, tag = "6")]
    aborted_until: Option<i32>,
    #[prost(int64, optional, tag = "8")]
    pub active_from: Option<i64>,
    #[prost(sint32, optional, tag = "9")]
    begun_until: Option<i32>,
}

impl TxnCallResponse {
    pub fn new(errors: impl IntoIterator<Item = Option<ErrorCode>>) -> TxnCallResponse {
        let errors = errors.into_iter().map(|error| error.map_or(0, |error| error.code().into())).collect();
        TxnCallResponse { errors, coordinator_epoch: LeaderEpoch::NONE.0, ..TxnCallResponse::default() }
    }

    /// The response to a search.
    pub fn from_search(found: Result<TxnCoordinatorState, ErrorCode>) -> TxnCallResponse {
        let TxnCoordinatorState { is_open, epoch, has_own_epoch, aborted_until, begun_until } =
            found.unwrap_or_default();
        TxnCallResponse {
            is_open,
            producer_epoch: epoch.map(|epoch| epoch.0.into()),
            has_own_epoch,
            aborted_until: aborted_until.map(|epoch| epoch.0.into()),
            begun_until: begun_until.map(|epoch| epoch.0.into()),
            ..TxnCallResponse::new([found.err()])
        }
    }

    pub fn coordinator_state(&self) -> Result<TxnCoordinatorState, ErrorCode> {
        self.outcome(0)?;
        let narrow = |epoch: i32| i16::try_from(epoch).ok().map(ProducerEpoch);
        Ok(TxnCoordinatorState {
            is_open: self.is_open,
            epoch: self.producer_epoch.and_then(narrow),
            has_own_epoch: self.has_own_epoch,
            aborted_until: self.aborted_until.and_then(narrow),
            begun_until: self.begun_until.and_then(narrow),
        })
    }

    /// The outcome with this index. One that is missing is an error.
    pub fn outcome(&self, index: usize) -> Result<(), ErrorCode> {
        let code = self.errors.get(index).and_then(|code| i16::try_from(*code).ok());
        let code = code.ok_or(ErrorCode::UnknownServerError)?;
        match ErrorCode::try_from_code(code) {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }
}
