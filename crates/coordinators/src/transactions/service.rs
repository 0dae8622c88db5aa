//! Routes request handlers and other brokers' calls to this broker's transaction coordinators. Also passes the markers of any
//! coordinator to the partitions that this broker leads.

use std::sync::Arc;

use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use norn_core::txn::{
    Event, Marker, Producer, Request, Response, TopicPartition, TxnCoordinatorState, TxnReply,
};
use norn_env::clock::Instant;
use norn_node::{
    controller::Controller,
    rpc::{
        self, FindOpen, Handler, Question, Target, TxnCall, TxnCallResponse, Verify, WriteMarkers, topic_id,
    },
};
use norn_partition::partition::{LeaderQuestion, Partition, PartitionTable};
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId},
};
use tokio::sync::{oneshot, watch};
use tonic::Status;
use tracing::warn;

use super::machine::TxnMachine;
use crate::{
    coordinator::{CoordinatorHandle, Coordinators, await_response},
    groups::OFFSETS_TOPIC,
};

pub struct TxnCoordinators {
    pub coordinators: Coordinators<TxnMachine>,
    pub groups: Arc<Coordinators>,
    pub partitions: watch::Receiver<Arc<PartitionTable>>,
    pub controller: Controller,
}

/// A request in the queue of a coordinator.
pub struct Submitted {
    response: oneshot::Receiver<Response>,
    coordinator_epoch: LeaderEpoch,
    deadline: Instant,
}

impl Submitted {
    /// The producer that owns the transactional id after the request.
    pub async fn owner(self) -> Result<Producer, ErrorCode> {
        let response = await_response(self.response, self.deadline).await?;
        match response? {
            TxnReply::Owner(producer) => Ok(producer),
            TxnReply::IsOpen(_) => Err(ErrorCode::UnknownServerError),
        }
    }
}

impl TxnCoordinators {
    /// Returns the coordinator of a transactional id. Waits briefly for one that is starting, which saves the client a backoff.
    pub async fn for_key(&self, id: &str) -> Result<CoordinatorHandle<TxnMachine>, ErrorCode> {
        self.coordinators.await_loaded(id).await;
        self.coordinators.for_key(id)
    }

    pub async fn submit(
        &self,
        id: Arc<str>,
        request: Request,
        deadline: Instant,
    ) -> Result<Submitted, ErrorCode> {
        if id.is_empty() {
            return Err(ErrorCode::InvalidRequest);
        }
        let coordinator = self.for_key(&id).await?;
        let response = coordinator.submit(deadline, move |slot| Event::Request { slot, id, request }).await?;
        Ok(Submitted { response, coordinator_epoch: coordinator.epoch(), deadline })
    }

    async fn verify(&self, requested: Verify, deadline: Instant) -> Result<LeaderEpoch, ErrorCode> {
        let requested = requested.verification().ok_or(ErrorCode::InvalidRequest)?;
        // Markers are routed by topic name in this node's image, so the image must have this topic id and not an earlier topic of
        // the same name.
        if self.controller.image().topic(requested.topic_id).is_none() {
            return Err(ErrorCode::UnknownTopicId);
        }

        let producer = Producer { id: requested.producer_id, epoch: requested.producer_epoch };
        let partition = (requested.topic, requested.partition);
        let request = if requested.adds {
            Request::Add { producer, partitions: vec![partition], is_version_2: true }
        } else {
            Request::Verify { producer, partition }
        };
        let submitted = self.submit(requested.transactional_id, request, deadline).await?;
        let coordinator_epoch = submitted.coordinator_epoch;
        submitted.owner().await.map(|_| coordinator_epoch)
    }

    /// Returns the producer's state from the coordinator that has it. The producer counts as unknown only if all coordinators
    /// have answered.
    async fn find_open(
        &self,
        requested: FindOpen,
        deadline: Instant,
    ) -> Result<TxnCoordinatorState, ErrorCode> {
        let producer_id = ProducerId(requested.producer_id);
        let partition: TopicPartition = (requested.topic.into(), PartitionIndex(requested.partition));
        let abort_epoch =
            requested.abort_epoch.and_then(|epoch| i16::try_from(epoch).ok()).map(ProducerEpoch);
        let mut calls = FuturesUnordered::new();
        for index in requested.coordinators {
            calls.push(self.report_state(
                PartitionIndex(index),
                producer_id,
                partition.clone(),
                abort_epoch,
                deadline,
            ));
        }

        let mut fallback = Ok(TxnCoordinatorState::default());
        while let Some(response) = calls.next().await {
            match response {
                Ok(Some(coordinator_state)) => return Ok(coordinator_state),
                Ok(None) => {}
                Err(error) => fallback = Err(error),
            }
        }
        fallback
    }

    async fn report_state(
        &self,
        index: PartitionIndex,
        producer_id: ProducerId,
        partition: TopicPartition,
        abort_epoch: Option<ProducerEpoch>,
        deadline: Instant,
    ) -> Result<Option<TxnCoordinatorState>, ErrorCode> {
        let coordinator = self.coordinators.at(index)?;
        if let Some(epoch) = abort_epoch {
            abort_ongoing(&coordinator, Producer { id: producer_id, epoch }, &partition, deadline).await?;
        }
        // A search for a nonexistent producer makes the coordinator commit a record, which proves that it is still the leader.
        let searched = partition.clone();
        let proof = move |slot| Event::FindOpen { slot, producer_id: ProducerId::NONE, partition: searched };
        let response = coordinator.submit(deadline, proof).await?;
        let proved = await_response(response, deadline).await?;
        proved?;

        let read = move |state: &TxnMachine| state.core.coordinator_state(producer_id, &partition);
        let response = coordinator.query(deadline, read).await?;
        await_response(response, deadline).await?
    }

    async fn active_from(&self, target: Target, deadline: Instant) -> Result<Offset, ErrorCode> {
        let partition = self.resolve(&target)?;
        let epoch = LeaderEpoch(target.leader_epoch);
        partition.ask_leader(epoch, |reply| LeaderQuestion::ActiveFrom { reply }, deadline).await
    }

    fn resolve(&self, target: &Target) -> Result<Arc<Partition>, ErrorCode> {
        let topic_id = topic_id(&target.topic_id).ok_or(ErrorCode::InvalidRequest)?;
        self.partitions.borrow().resolve(None, topic_id, target.partition)
    }

    async fn write_markers(&self, requested: WriteMarkers, deadline: Instant) -> TxnCallResponse {
        let Some(marker) = requested.marker() else {
            return TxnCallResponse::new([Some(ErrorCode::InvalidRequest)]);
        };
        let mut writes = Vec::with_capacity(requested.targets.len());
        for target in requested.targets {
            writes.push(self.write_marker(marker, target, deadline));
        }
        TxnCallResponse::new(join_all(writes).await.into_iter().map(Result::err))
    }

    async fn write_marker(&self, marker: Marker, target: Target, deadline: Instant) -> Result<(), ErrorCode> {
        let partition = self.resolve(&target)?;
        let leader_epoch = LeaderEpoch(target.leader_epoch);
        match &**partition.topic() {
            OFFSETS_TOPIC => {
                self.groups
                    .write_marker(PartitionIndex(target.partition), marker, leader_epoch, deadline)
                    .await
            }
            _ => partition.write_marker(marker, leader_epoch, deadline).await,
        }
    }
}

/// Aborts the producer's ongoing transaction for the leader of a partition, if this coordinator has it.
async fn abort_ongoing(
    coordinator: &CoordinatorHandle<TxnMachine>,
    producer: Producer,
    partition: &TopicPartition,
    deadline: Instant,
) -> Result<(), ErrorCode> {
    let (topic, index) = partition;
    let find = move |state: &TxnMachine| state.core.ongoing_id(producer);
    let response = coordinator.query(deadline, find).await?;
    let ongoing = await_response(response, deadline).await?;
    let Some(id) = ongoing? else {
        return Ok(());
    };
    warn!(
        transactional_id = %id, %topic, partition = index.0,
        "aborting a transaction: the partition may have lost a marker, by an unclean election or with \
         flush.mode=async, and cannot distinguish this transaction from an earlier one that was aborted"
    );
    let abort = move |slot| Event::Request { slot, id, request: Request::Abort { producer } };
    let response = coordinator.submit(deadline, abort).await?;
    await_response(response, deadline).await?.map(drop)
}

impl Handler<TxnCall> for TxnCoordinators {
    async fn handle(&self, call: TxnCall, deadline: Instant) -> rpc::CallResult<TxnCall> {
        Ok(match call.question.ok_or_else(|| Status::unimplemented("an unknown request"))? {
            Question::Verify(requested) => {
                let verified = self.verify(requested, deadline).await;
                let mut response = TxnCallResponse::new([verified.err()]);
                response.coordinator_epoch = verified.unwrap_or(LeaderEpoch::NONE).0;
                response
            }
            Question::FindOpen(requested) => {
                TxnCallResponse::from_search(self.find_open(requested, deadline).await)
            }
            Question::ActiveFrom(target) => {
                let found = self.active_from(target, deadline).await;
                let mut response = TxnCallResponse::new([found.err()]);
                response.active_from = found.ok().map(|offset| offset.0);
                response
            }
            Question::WriteMarkers(requested) => self.write_markers(requested, deadline).await,
        })
    }
}
