//! Batches the ISR changes of many partitions into one request. When a broker leaves or returns, the leaders of all its
//! partitions request changes at once.

use std::sync::Arc;

use norn_core::{
    controller::{IsrChange, Request, Response},
    replica::AlterOutcome,
};
use norn_env::clock::{self, Duration, Instant};

use super::{batches::Batches, request::RequestError};

/// How long the controller may take to answer. The outcome is unknown then, and the leader asks again.
const ALTER_TIMEOUT: Duration = Duration::from_secs(5);
/// The ISR changes that wait to be sent to the controller in one request.
#[derive(Default)]
pub(super) struct IsrBatches(Batches<IsrChange, AlterOutcome>);

impl IsrBatches {
    /// Requests a change. `send` is called if the change starts a new batch.
    pub async fn alter<F>(
        &self,
        change: IsrChange,
        send: impl FnOnce(Request, Instant) -> F + Send + 'static,
    ) -> AlterOutcome
    where
        F: Future<Output = Result<Response, RequestError>> + Send + 'static,
    {
        let (position, batch) = self.0.join(change, move |changes| request(changes, send));
        batch.await[position]
    }
}

async fn request<F>(changes: Vec<IsrChange>, send: impl FnOnce(Request, Instant) -> F) -> Arc<[AlterOutcome]>
where
    F: Future<Output = Result<Response, RequestError>>,
{
    let count = changes.len();
    let request = match <[IsrChange; 1]>::try_from(changes) {
        Ok([change]) => Request::from(change),
        Err(changes) => {
            norn_env::sometimes!("ISR changes sent in a batch");
            Request::AlterPartitions { changes }
        }
    };
    let of_all = match send(request, clock::now() + ALTER_TIMEOUT).await {
        Ok(Response::Items(items)) if items.len() == count => {
            let outcome = |is_ok| if is_ok { AlterOutcome::Committed } else { AlterOutcome::Rejected };
            return items.iter().map(|item| outcome(item.is_ok())).collect();
        }
        Ok(Response::PartitionChanged { .. }) => AlterOutcome::Committed,
        Err(RequestError::Failed(_)) => AlterOutcome::Rejected,
        _ => AlterOutcome::Unknown,
    };
    vec![of_all; count].into()
}

#[cfg(test)]
mod tests {

    use futures::future::join_all;
    use norn_core::{controller::Failure, metadata::PartitionEpoch};
    use norn_env::sync::Mutex;
    use norn_protocol::{
        ErrorCode,
        types::{LeaderEpoch, PartitionIndex, TopicId},
    };

    use super::*;
    use crate::controller::batches::ITEMS_MAX;

    /// The sizes of the requests for `count` changes at once. The controller rejects those of odd partitions.
    async fn request_sizes(count: i32) -> Vec<usize> {
        let batches = IsrBatches::default();
        let sizes = Arc::new(Mutex::new(vec![]));
        let leader_epoch = LeaderEpoch(0);
        let partition_epoch = PartitionEpoch(0);
        let decide = |partition: PartitionIndex| match partition.0 % 2 {
            0 => Ok(()),
            _ => Err(Failure { code: ErrorCode::StaleBrokerEpoch, message: String::new() }),
        };
        let alter = |index: i32| {
            let topic = TopicId::NONE;
            let partition = PartitionIndex(index);
            let sizes = sizes.clone();
            let send = move |request: Request, _: Instant| async move {
                clock::sleep(Duration::from_millis(20)).await;
                match request {
                    Request::AlterPartitions { changes } => {
                        sizes.lock().push(changes.len());
                        Ok(Response::Items(changes.iter().map(|change| decide(change.partition)).collect()))
                    }
                    _ => {
                        sizes.lock().push(1);
                        let changed = Response::PartitionChanged { leader_epoch, partition_epoch };
                        decide(partition).map(|()| changed).map_err(RequestError::Failed)
                    }
                }
            };
            batches.alter(IsrChange { topic, partition, leader_epoch, partition_epoch, isr: vec![] }, send)
        };
        for (index, outcome) in
            join_all((0..count).map(alter).collect::<Vec<_>>()).await.into_iter().enumerate()
        {
            assert_eq!(outcome, [AlterOutcome::Committed, AlterOutcome::Rejected][index % 2]);
        }
        let sizes = sizes.lock();
        sizes.clone()
    }

    #[test]
    fn changes_share_requests_and_each_gets_its_own_outcome() {
        norn_env::testing::run(|| async {
            let sizes = request_sizes(2500).await;
            assert!(sizes.len() < 250 && sizes.iter().all(|size| *size <= ITEMS_MAX), "{sizes:?}");
            assert_eq!(sizes.iter().sum::<usize>(), 2500);
        });
    }
}
