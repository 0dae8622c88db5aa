//! Converts the members of a classic group into those of a consumer group, and back. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use norn_protocol::ErrorCode;

use super::classic_format;
use super::reconcile::partitions;
use super::state::{FIRST_EPOCH, Member, State};
use crate::assignor::Assignment;
use crate::group::action::Refusal;
use crate::group::context::StepContext;
use crate::group::records::{
    ClassicMetadata, ConsumerRecord, CurrentAssignment, GroupEpoch, GroupValue, MemberMetadata, MemberState,
    MemberValue, Owned, Record, TargetEpoch, partitions_of,
};
use crate::group::state::ClassicGroup;
use crate::group::subscription::CONSUMER_PROTOCOL;

/// The records of the consumer group that continues a classic group, or of a new one.
pub(super) fn upgraded(
    classic: Option<&ClassicGroup>,
    ctx: &StepContext,
) -> Result<Vec<ConsumerRecord>, Refusal> {
    let classic = classic.filter(|classic| !classic.members.is_empty());
    let epoch = classic.map_or(FIRST_EPOCH, |classic| classic.generation.max(FIRST_EPOCH));
    // The leader has assigned from its own view of the topics, so the group needs a target of its own.
    let group_epoch = epoch.saturating_add(i32::from(classic.is_some()));
    let mut records = vec![
        ConsumerRecord::Epoch(Some(GroupEpoch { epoch: group_epoch, metadata_hash: 0 })),
        ConsumerRecord::TargetEpoch(Some(TargetEpoch { epoch, assigned_at: ctx.wall })),
    ];
    if let Some(classic) = classic {
        let refusal = |reason: &str| {
            let text =
                format!("Cannot upgrade classic group {} to consumer group because {reason}.", classic.id);
            Refusal::new(ErrorCode::GroupIdNotFound, text)
        };
        if !ctx.config.consumer.migration.allows_upgrade() {
            return Err(refusal("online upgrade is disabled"));
        }
        if !classic.uses_consumer_protocol() {
            return Err(refusal("the group does not use the consumer embedded protocol"));
        }
        if classic.members.len() > ctx.config.consumer.members_max {
            return Err(refusal("the group size exceeds the consumer group maximum size"));
        }
        records.extend(member_records(classic, ctx).map_err(refusal)?);
    }
    Ok(records)
}

fn member_records(classic: &ClassicGroup, ctx: &StepContext) -> Result<Vec<ConsumerRecord>, &'static str> {
    let epoch = classic.generation;
    // Each partition gets one owner, whatever the leader has assigned.
    let mut owned = BTreeSet::new();
    let mut claim_free = |wanted: &Assignment| {
        let mut claimed = Owned::new();
        for partition in partitions(wanted) {
            if owned.insert(partition) {
                claimed.insert(partition, epoch);
            }
        }
        claimed
    };
    let mut members = Vec::with_capacity(classic.members.len());
    for member in classic.members.iter() {
        let subscription = classic_format::subscription(&member.protocols, ctx.topics)
            .map_err(|_| "the embedded consumer protocol is malformed")?;
        let assignment =
            classic_format::assignment(&member.assignment, classic.protocol.as_deref(), ctx.topics)
                .ok_or("an unsupported custom assignor is in use")?;
        let assigned = claim_free(&assignment);
        members.push((member, subscription, assigned));
    }

    let mut records = Vec::new();
    for (member, subscription, assigned) in members {
        // A cooperative member owns the partitions that the leader has taken from it, until it joins again.
        let revoking = claim_free(&subscription.owned);
        let state = if revoking.is_empty() { MemberState::Stable } else { MemberState::Unrevoked };
        let protocols = member.protocols.clone();
        let metadata = MemberMetadata {
            instance_id: member.instance_id.clone(),
            rack_id: subscription.rack_id,
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            topic_names: Arc::new(subscription.topic_names),
            pattern: None,
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            assignor: None,
            classic: Some(ClassicMetadata { session_timeout_ms: member.session_timeout_ms, protocols }),
        };
        let target = Arc::new(partitions_of(&assigned));
        let current = Arc::new(CurrentAssignment { epoch, previous_epoch: epoch, state, assigned, revoking });
        records.extend(Member { metadata: Arc::new(metadata), target, current }.records(&member.id));
    }
    Ok(records)
}

/// The classic group that continues a consumer group, and its record; `None` unless all members are classic.
///
/// The classic group has no leader, which forces a rebalance, even under a coordinator that loads it later.
pub(super) fn downgraded(id: &Arc<str>, state: &State, ctx: &StepContext) -> Option<(ClassicGroup, Record)> {
    let count = state.members.len();
    if state.classic_members < count || count > ctx.config.members_max {
        return None;
    }
    if !ctx.config.consumer.migration.allows_downgrade() {
        return None;
    }

    let first = state.members.values().next()?;
    let protocol =
        &first.protocols().iter().find(|protocol| state.protocols.count(&protocol.name) == count)?.name;
    let member_value = |(id, member): (&Arc<str>, &Member)| {
        let metadata = &member.metadata;
        let assigned = partitions_of(&member.current.assigned);
        let chosen = member.protocols().iter().find(|offered| offered.name == *protocol)?;
        Some(MemberValue {
            member_id: id.clone(),
            instance_id: metadata.instance_id.clone(),
            client_id: metadata.client_id.clone(),
            client_host: metadata.client_host.clone(),
            rebalance_timeout_ms: metadata.rebalance_timeout_ms,
            session_timeout_ms: metadata.classic.as_ref()?.session_timeout_ms,
            subscription: chosen.metadata.clone(),
            assignment: classic_format::encode_assignment(&assigned, member.protocols(), ctx.topics),
        })
    };
    let value = GroupValue {
        protocol_type: Arc::from(CONSUMER_PROTOCOL),
        generation: state.members.values().map(|member| member.current.epoch).max()?,
        protocol: Some(protocol.clone()),
        leader: None,
        state_since: Some(ctx.wall),
        members: state.members.iter().map(member_value).collect::<Option<_>>()?,
    };
    let mut group = ClassicGroup::loaded(id.clone(), value.clone());
    for (id, member) in &state.members {
        group.members.set_protocols(id, member.protocols().to_vec());
    }
    Some((group, Record::Group { group: id.clone(), value: Some(value) }))
}
