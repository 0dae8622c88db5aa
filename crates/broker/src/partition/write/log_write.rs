//! An append to a partition's log. It owns the log while it runs, so that it needs no task: the partition polls it with its other events.

use futures::{future::BoxFuture, FutureExt};
use norn_log::{LogError, PartitionLog};

use crate::partition::{
    operations::{append::LeaderWrite, follow::FollowerWrite},
    state::PartitionState,
};

/// Batches that have their offsets, and that the replica expects in the log.
pub(in crate::partition) enum LogWrite {
    Leader(LeaderWrite),
    Follower(FollowerWrite),
}

/// A write that has ended.
pub(in crate::partition) struct Written {
    log: Box<PartitionLog>,
    write: LogWrite,
    result: Result<(), LogError>,
}

impl LogWrite {
    pub fn begin(
        mut self,
        mut log: Box<PartitionLog>,
        state: &mut PartitionState,
    ) -> BoxFuture<'static, Written> {
        state.write_began();
        async move {
            let result = match &mut self {
                LogWrite::Leader(write) => write.run(&mut log).await,
                LogWrite::Follower(write) => write.run(&mut log).await,
            };
            Written { log, write: self, result }
        }
        .boxed()
    }
}

impl Written {
    /// Informs the components of the result, and gives the log back.
    pub fn finish(self, state: &mut PartitionState) -> Box<PartitionLog> {
        let Written { log, write, result } = self;
        state.write_ended();
        match (result, write) {
            (Err(cause), _) => state.log_failed(&cause),
            (Ok(()), LogWrite::Leader(write)) => write.finish(&log, state),
            (Ok(()), LogWrite::Follower(write)) => write.finish(&log, state),
        }
        log
    }
}
