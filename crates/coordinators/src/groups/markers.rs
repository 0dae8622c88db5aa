//! Writes transaction markers to `__consumer_offsets`. They go through the partition's group coordinator, because they commit or
//! abort its pending offsets.
//!
//! TxnOffsetCommit notes the partition's high watermark, and then has the transaction's coordinator verify
//! or add the partition. The group coordinator checks the member and appends the offsets in one step. The
//! partition rejects that append if the transaction has ended since the noted offset, and the client
//! retries.

use norn_core::{
    group::{Coordinator, Event, Response},
    producer::Ending,
    txn::Marker,
};
use norn_env::clock::Instant;
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, PartitionIndex},
};

use crate::coordinator::{Coordinators, await_response};

impl Coordinators<Coordinator> {
    /// Writes the marker of a transaction coordinator, if this broker leads the partition in `leader_epoch`.
    pub async fn write_marker(
        &self,
        partition: PartitionIndex,
        marker: Marker,
        leader_epoch: LeaderEpoch,
        deadline: Instant,
    ) -> Result<(), ErrorCode> {
        self.end_transaction(partition, Ending::prepared(marker, leader_epoch), deadline).await
    }

    /// Returns once the marker is committed. The errors are those of any other partition.
    pub async fn end_transaction(
        &self,
        partition: PartitionIndex,
        ending: Ending,
        deadline: Instant,
    ) -> Result<(), ErrorCode> {
        let ended = async {
            let event = move |slot| Event::EndTransaction { slot, ending };
            let response = self.at(partition)?.submit(deadline, event).await?;
            match await_response(response, deadline).await? {
                Response::EndTransaction(result) => result,
                _ => Err(ErrorCode::UnknownServerError),
            }
        };
        ended.await.map_err(|error| match error {
            ErrorCode::NotCoordinator | ErrorCode::CoordinatorLoadInProgress => {
                ErrorCode::NotLeaderOrFollower
            }
            ErrorCode::CoordinatorNotAvailable => ErrorCode::RequestTimedOut,
            other => other,
        })
    }
}
