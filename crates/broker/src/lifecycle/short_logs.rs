//! Aborts startup if a local log lacks committed records, and the controller would elect that replica as leader.

use norn_log::dir::LogDir;
use norn_node::error::BrokerError;
use norn_partition::data_dirs;

use super::partitions::Partitions;
use crate::health::{Progress, StartStep};

/// Compares the open logs with the other replicas.
///
/// # Errors
/// Fails if a data directory turns out to be an old copy. The directory then gets a new id, so that the next startup distrusts
/// all its logs, regardless of which nodes are running.
pub(super) async fn check(
    partitions: &Partitions,
    dirs: &mut [LogDir],
    progress: &Progress,
) -> Result<(), BrokerError> {
    let finding = partitions.service.find_short_logs(&partitions.effective_config);
    let short = progress.step_or_stop(StartStep::OpenPartitions, finding).await;
    // An unchecked broker must not be unfenced.
    let short = short.ok_or(BrokerError::StartCancelled)?;
    // The signal also ends the wait for the logs, and a log that is not open was not compared.
    if progress.shutdown.is_signaled() {
        return Err(BrokerError::StartCancelled);
    }
    data_dirs::check_short_logs(dirs, &short).await
}
