//! Limits the time that a Fetch waits for a disk. A hung disk must not block the records on other disks, nor keep the client
//! here after this replica has resigned.

use std::collections::BTreeSet;

use norn_env::{
    clock::{self, Duration},
    disk::File,
    select,
};
use norn_partition::remote::is_remote;
use norn_protocol::{ErrorCode, fetch::FetchedPartition, types::PartitionIndex};

use super::{Limits, READS_TIMEOUT, read::refusal, subscription::Subscription};
use crate::api::Replicas;

/// The minimum timeout for each partition's read, even if earlier reads have used up the request's time.
const READ_TIMEOUT_MIN: Duration = Duration::from_millis(500);

/// The data directories in which a read of one Fetch has taken too long, by their index.
#[derive(Default)]
pub(super) struct HangingDirs(BTreeSet<usize>);

impl HangingDirs {
    /// Awaits a read of the subscribed partition. Returns `None` if the read times out, if the replica stops serving the request
    /// meanwhile, or if an earlier read from the same directory has hung.
    pub async fn limit<T>(
        &mut self,
        replicas: &Replicas,
        limits: Limits,
        subscription: &Subscription,
        read: impl Future<Output = T> + Unpin,
    ) -> Option<T> {
        let Ok(partition) = &subscription.partition else { return Some(read.await) };
        if self.0.contains(&partition.dir()) {
            return None;
        }

        let began = clock::now();
        let refused = async {
            // Most reads end sooner, and need not watch their partition.
            clock::idle_until(began + READ_TIMEOUT_MIN).await;
            let Subscription { key, request, .. } = subscription;
            // Boxed, so that the futures of all other reads stay small.
            Box::pin(partition.wait_for_view(|view| refusal(replicas, view, key, *request))).await;
        };
        let until = (limits.deadline + READS_TIMEOUT).max(began + READ_TIMEOUT_MIN);
        let is_hanging = select! {
            ended = clock::timeout_at(until, read) => match ended {
                Ok(output) => return Some(output),
                Err(_) => true,
            },
            () = refused => {
                norn_env::sometimes!("rare: slow read of a Fetch ends with the leadership");
                // The next read from this disk would keep the refusal from the client.
                is_local(subscription)
            }
        };
        if is_hanging {
            self.0.insert(partition.dir());
        }
        None
    }
}

/// Whether the subscribed offset is read from a disk, and not from the object store.
pub(super) fn is_local(subscription: &Subscription) -> bool {
    let Subscription { partition, request, .. } = subscription;
    partition.as_ref().is_ok_and(|partition| !is_remote(&partition.view(), request.offset))
}

/// The response for a partition whose read [`HangingDirs::limit`] has given up.
pub(super) fn unread(replicas: &Replicas, subscription: &Subscription) -> FetchedPartition<File> {
    let Subscription { key, request, partition, .. } = subscription;
    if let Ok(partition) = partition
        && let Some(refused) = refusal(replicas, &partition.view(), key, *request)
    {
        return refused;
    }
    FetchedPartition::failed(PartitionIndex(key.index), ErrorCode::KafkaStorageError)
}
