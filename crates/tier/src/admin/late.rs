//! Turns an earlier restore into a take-over. Each partition gets a manifest that owns the source's objects. The command
//! uploads and commits that manifest concurrently with the leader. The controller accepts only one of two manifests with the
//! same base, and the loser retries.

use norn_core::{
    controller::Failure,
    metadata::{Tier, Topic},
    tier::{Manifest, TierChange, TierCommit, Uploads, api::Source, restoring::LateTakeOver},
};
use norn_env::{clock, rand};
use norn_protocol::types::{PartitionIndex, TopicId};

use super::{
    catalog::{self, CatalogEntry},
    concurrent::{self, PARTITIONS_AT_ONCE},
    fence, refusal, stored,
};
use crate::{
    TierContext,
    error::TierError,
    probe::{put_while_mounted, while_mounted},
};

/// The maximum number of commit attempts. An attempt fails if the leader commits a manifest first.
const COMMITS_MAX: usize = 10;

/// The work that remains for one partition.
enum Step {
    Nothing,
    /// The source's objects are left without an owner.
    Leave,
    /// Commit this manifest. It still has the id of the manifest that it is based on.
    Commit(Box<Manifest>),
}

/// Whether a topic of this cluster was restored from this folder.
pub(super) async fn descends(
    context: &TierContext,
    topic: TopicId,
    source: &Source,
) -> Result<bool, TierError> {
    let partitions = catalog::partitions(&context.store, source).await?;
    let Some(partition) = partitions.into_iter().min() else { return Ok(false) };
    let folder = catalog::prefix_of(source, partition);
    let own = catalog::prefix_of(&catalog::own_source(context, topic), partition);
    let manifest = catalog::committed(context, own).await?;
    Ok(manifest.is_some_and(|manifest| manifest.origins.iter().any(|origin| origin.prefix == folder)))
}

/// Takes the source's objects over. Returns a warning if the take-over is incomplete.
pub(super) async fn take_over(
    context: &TierContext,
    found: &CatalogEntry,
    topic: &Topic,
    is_dry_run: bool,
) -> Result<Option<String>, Failure> {
    let source = &found.source;
    let id = topic.id;
    let partitions = catalog::partitions(&context.store, source).await?;
    let mut left = 0;
    let mut has_work = !found.is_taken_here;
    let note = |step: Step| match step {
        Step::Nothing => {}
        Step::Leave => left += 1,
        Step::Commit(_) => has_work = true,
    };
    let check = |partition: i32| next_step(context, source, id, partition);
    concurrent::run(partitions.clone(), PARTITIONS_AT_ONCE, check, note).await?;

    // After a failure the source stays marked as taken over, because some partitions may already own its objects.
    if has_work && !is_dry_run {
        fence::take(context, found, id).await?;
        fence::close(context, found).await?;
        let adopt = |partition: i32| adopt(context, source, id, partition);
        concurrent::run(partitions, PARTITIONS_AT_ONCE, adopt, |()| {}).await?;
    }
    if left == 0 {
        return Ok(None);
    }
    Ok(Some(format!(
        "{left} of its partitions no longer read the old cluster's objects, which are kept because they \
         may contain later records"
    )))
}

async fn next_step(
    context: &TierContext,
    source: &Source,
    topic: TopicId,
    partition: i32,
) -> Result<Step, Failure> {
    let folder = catalog::prefix_of(source, partition);
    let own = catalog::prefix_of(&catalog::own_source(context, topic), partition);
    let own = while_mounted(context, catalog::committed(context, own)).await?;
    let origins = own.as_ref().map(|manifest| manifest.origins.as_slice()).unwrap_or_default();
    if origins.iter().any(|origin| origin.prefix == folder && origin.is_owned) {
        return Ok(Step::Nothing);
    }
    // A drill (a restore without take-over) of another drill has objects of two topics, but a take-over covers only one.
    let is_direct =
        origins.iter().find(|origin| !origin.is_owned).is_some_and(|origin| origin.prefix == folder);

    let Some(theirs) = while_mounted(context, Box::pin(stored::read(&context.store, &folder))).await? else {
        return Ok(Step::Leave);
    };
    let theirs = Box::pin(theirs.into_manifest(&context.store)).await?;
    let decision = match own {
        Some(own) if is_direct => own.taking_over(&theirs, clock::wall_ms()),
        _ if theirs.objects.is_empty() => return Ok(Step::Nothing),
        _ => LateTakeOver::Diverged,
    };
    match decision {
        LateTakeOver::Owns(next) => Ok(Step::Commit(next)),
        LateTakeOver::Leaves => Ok(Step::Leave),
        LateTakeOver::Diverged => Err(refusal(format!(
            "partition {partition} of the old cluster has received different records since the restore, \
             which a take-over would delete: restore it as a separate topic with --as NAME and without \
             --take-over, or delete this topic and repeat the command"
        ))),
    }
}

async fn adopt(
    context: &TierContext,
    source: &Source,
    topic: TopicId,
    partition: i32,
) -> Result<(), Failure> {
    for _ in 0..COMMITS_MAX {
        let Step::Commit(next) = next_step(context, source, topic, partition).await? else { return Ok(()) };
        if !commit(context, *next).await? {
            context.tick().await;
        }
    }
    Err(refusal(format!("partition {partition} has no leader, or keeps changing: repeat the command")))
}

/// Returns whether the manifest is known to be committed.
async fn commit(context: &TierContext, mut next: Manifest) -> Result<bool, TierError> {
    let prefix = next.prefix.clone();
    let index = PartitionIndex(prefix.partition);
    let current = || {
        let image = context.controller.image();
        let topic = image.topic(prefix.topic_id)?;
        Some((topic.tier(index)?, topic.partition(index)?.leader_epoch))
    };
    let Some((tier, leader_epoch)) = current() else { return Ok(false) };
    if tier.manifest != Some(next.id) || tier.end < next.end {
        return Ok(false);
    }

    let mut uploads = Uploads::new(leader_epoch);
    uploads.follow(&tier, tier.start);
    let id = uploads.next_id(rand::u64());
    next.id = id;
    next.written_ms = clock::wall_ms();
    context.confirm_owner().await?;
    put_while_mounted(context, &prefix.manifest(id), vec![next.encode()]).await?;

    // The leader then uploads a manifest of its own, which supersedes any that it has uploaded in the meantime.
    let written = Tier { is_trimmed: true, ..Tier::of(&next) };
    let change = TierChange::Manifest { base: tier.manifest, written };
    let generation = tier.generation;
    let commit = TierCommit { topic: prefix.topic_id, partition: index, leader_epoch, generation, change };
    context.controller.commit_tier(commit).await;
    context.note_change();
    Ok(current().is_some_and(|(tier, _)| tier.manifest == Some(id)))
}
