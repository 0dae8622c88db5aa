//! A partition's knowledge of its records in the object store. It never waits for the store: `norn_tier` uploads the records,
//! and decides when local ones may be deleted.

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use norn_core::{
    metadata::Tier,
    replica::{AlterOutcome, Replica},
    tier::{TierChange, TierCommit},
};
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, Offset, PartitionId},
};

use crate::partition::{context::PartitionContext, write::pending_acks::DeletionReply};

/// The maximum number of DeleteRecords requests per partition that wait for the controller.
const COMMITS_MAX: usize = 64;

/// A partition's tier, and the pending commits to it.
#[derive(Default)]
pub(in crate::partition) struct Tiering {
    /// `None` unless the topic is tiered.
    tier: Option<Box<Tier>>,
    /// Whether the view lacks the tier, since a deletion that began without it is still under way.
    pub is_hidden: bool,
    /// The local log start offset that was requested from the leader of this epoch.
    wanted: Option<(LeaderEpoch, Offset)>,
    /// Allocated with the first request, since most partitions never have one.
    commits: Option<FuturesUnordered<BoxFuture<'static, AnsweredStart>>>,
}

struct AnsweredStart {
    commit: TierCommit,
    outcome: AlterOutcome,
    reply: DeletionReply,
}

impl Tiering {
    pub fn tier(&self) -> Option<Tier> {
        self.tier.as_deref().copied()
    }

    pub fn is_on(&self) -> bool {
        self.tier.is_some()
    }

    /// Whether the store may have records beyond the log's end, so that their offsets must not be assigned.
    pub fn may_be_outdated(&self, context: &PartitionContext) -> bool {
        let Some(tier) = &self.tier else { return false };
        if tier.is_outdated || context.shared_status.tier.awaits_store() {
            return true;
        }

        // The wait for the store ends with an image that may not have reached this partition yet.
        let image = context.controller.image();
        if !image.tier_store().is_some_and(|store| store.is_superseded) {
            return false;
        }
        let PartitionId { topic, index } = context.id.partition_id();
        let latest = image.topic(topic).and_then(|topic| topic.tier(index));
        latest.is_some_and(|latest| latest.generation != tier.generation)
    }

    /// Applies the tier of a newer image. The controller's response to a deletion may have arrived before that image.
    pub fn follow(&mut self, next: Option<Tier>) {
        let tier = match (self.tier(), next) {
            (Some(known), Some(next)) if known.generation == next.generation => {
                Some(next.starting_at(known.start))
            }
            _ => next,
        };
        self.tier = tier.map(Box::new);
    }

    /// The log start that clients see.
    pub fn log_start(&self, local_start: Offset) -> Offset {
        self.tier.as_ref().map_or(local_start, |tier| tier.log_start(local_start))
    }

    pub fn want_local_start(&mut self, epoch: LeaderEpoch, start: Offset) {
        self.wanted = Some((epoch, start));
    }

    /// The offset below which a leader has to delete its records now. Its followers then do the same.
    pub fn next_local_start(&mut self, replica: &Replica) -> Option<Offset> {
        let tier = self.tier.as_ref()?;
        let epoch = replica.leads_in()?;
        let bounds = replica.bounds();
        // A request may arrive before the tier update that allows it.
        let wanted = self.wanted.take_if(|(of, start)| *of == epoch && *start <= tier.end);
        let start = wanted.map_or(tier.start, |(_, start)| start.max(tier.start));
        let start = start.min(bounds.end);
        (start > bounds.start).then_some(start)
    }

    /// Asks the controller for a higher log start.
    pub fn commit_start(
        &mut self,
        context: &PartitionContext,
        leader_epoch: LeaderEpoch,
        start: Offset,
        reply: DeletionReply,
    ) {
        // A trim in a recovery drill would delete the original cluster's records if this clone ever became the owner.
        let image = context.controller.image();
        if image.tier_owner().has_yielded && image.tier_store().is_some_and(|store| store.is_superseded) {
            let _ = reply.send(Err(ErrorCode::PolicyViolation));
            return;
        }
        // A cluster that was started from a disk snapshot takes a while to notice its original. After a plain restart, clients
        // retry the request until it succeeds.
        if context.shared_status.tier.awaits_owner() {
            let _ = reply.send(Err(ErrorCode::NotLeaderOrFollower));
            return;
        }

        let tier = if self.commit_count() < COMMITS_MAX { self.tier() } else { None };
        let Some(tier) = tier else {
            // The sender may have timed out.
            let _ = reply.send(Err(ErrorCode::RequestTimedOut));
            return;
        };
        let PartitionId { topic, index: partition } = context.id.partition_id();
        let commit = TierCommit {
            topic,
            partition,
            leader_epoch,
            generation: tier.generation,
            change: TierChange::Start(start),
        };
        let controller = context.controller.clone();
        let answered =
            async move { AnsweredStart { commit, outcome: controller.commit_tier(commit).await, reply } };
        self.commits.get_or_insert_default().push(answered.boxed());
    }

    pub fn commit_count(&self) -> usize {
        self.commits.as_ref().map_or(0, |commits| commits.len())
    }

    /// Waits for the controller's next response. Returns the new log start with its request, unless that has failed. Cancel-safe.
    pub async fn start_committed(&mut self) -> Option<(Offset, DeletionReply)> {
        let AnsweredStart { commit, outcome, reply } = self.commits.as_mut()?.next().await?;
        let error = match (outcome, self.tier().and_then(|tier| tier.committed(&commit))) {
            (AlterOutcome::Committed, Some(tier)) => {
                self.tier = Some(Box::new(tier));
                return Some((tier.start, reply));
            }
            (AlterOutcome::Unknown, _) => ErrorCode::RequestTimedOut,
            _ => ErrorCode::NotLeaderOrFollower,
        };
        // The sender may have timed out.
        let _ = reply.send(Err(error));
        None
    }
}
