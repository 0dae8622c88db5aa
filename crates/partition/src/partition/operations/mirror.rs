//! The operations that differ while a partition is mirrored: only the copier may append records or advance the log start
//! offset.

use norn_core::replica::{Acks, Event, Service};
use norn_env::clock;
use norn_log::PartitionLog;
use norn_protocol::{ErrorCode, types::Offset};

use super::retention::delete_records;
use crate::partition::{
    mailbox::message::MirroredAppend,
    state::PartitionState,
    write::{
        appender::Write,
        log_write::LeaderWrite,
        pending_acks::{DeletionReply, PendingResponse, WritingRequest, reject},
    },
};

/// Appends a run of batches at their source offsets, and answers as for `acks=all`. The source has already enforced the rules
/// for sizes, keys and timestamps.
pub(in crate::partition) fn append_mirrored(
    state: &mut PartitionState,
    request: MirroredAppend,
) -> Option<LeaderWrite> {
    if let Some(handover) = state.leader_status.shutdown()
        && state.leader_epoch().is_ok()
    {
        state.step(Event::HandOver(handover));
    }
    if let Err(error) = admit(state, &request) {
        reject(request.reply, error);
        return None;
    }
    norn_env::sometimes!("mirror appends records");

    let MirroredAppend { epoch, run, permit, deadline, reply } = request;
    let mut write = Write::new(&state.context.config, clock::wall_ms(), 1);
    write.log_append_time = None;
    for batch in run.batches() {
        state.appender.add_mirrored(&mut state.producers, batch, &mut write);
    }

    let first = run.first;
    let last = state.appender.next_offset().plus(-1);
    let response = PendingResponse { reply, log_append_time: None, is_duplicate: false };
    state.acks.add_writing(WritingRequest { acks: Acks::All, first, last, deadline, response });
    LeaderWrite::prepare(state, epoch, write, Some(permit))
}

fn admit(state: &PartitionState, request: &MirroredAppend) -> Result<(), ErrorCode> {
    let context = &state.context;
    if state.leader_epoch()? != request.epoch
        || !context.is_copied()
        || state.leader_status.service() != Service::Full
    {
        Err(ErrorCode::NotLeaderOrFollower)
    } else if request.run.first != state.appender.next_offset() {
        Err(ErrorCode::OffsetOutOfRange)
    } else if context.config.is_frozen
        || !context.free_space.admits_clients()
        || state.repairs.blocks_producers()
    {
        Err(ErrorCode::KafkaStorageError)
    } else {
        state.replica.admit(Acks::All)
    }
}

/// Deletes what the source has deleted, unless the topic has halted or was promoted since the copier asked.
pub(in crate::partition) async fn follow_source_start(
    log: &mut PartitionLog,
    state: &mut PartitionState,
    start: Offset,
    reply: DeletionReply,
) {
    if state.context.is_copied() {
        norn_env::sometimes!("mirror follows the log start of its source");
        delete_records(log, state, start, reply).await;
    }
}
