//! Creates, grows and configures the topics of mirrors, and lets promoted ones inherit this cluster's defaults.

use norn_protocol::ErrorCode;
use norn_protocol::types::TopicId;

use super::ControllerConfig;
use super::configs::{ConfigChange, ConfigEdit, ConfigOp, Wanted, topic_changes};
use super::draft::Draft;
use super::error::ControllerError;
use super::message::{Failure, Request, Response};
use super::mirrors::{change_origin, copying, halt, with_origin};
use super::mutations::{Meter, Mutations};
use super::placement::Placement;
use super::reassignment::complete_ready;
use super::replication::{MIN_INSYNC_REPLICAS, clear_eligible};
use super::topics::{self, CreatableTopic, PartitionsToCreate};
use crate::Millis;
use crate::metadata::{
    ConfigMap, ConfigResource, CopiedSettings, Image, MirrorRecord, MirrorStage, Mirrored, Record, State,
};
use crate::mirror::defaults::Defaults;
use crate::mirror::plan::TopicUpdate;
use crate::mirror::settings::staying_brokers;
use crate::mirror::topics::TopicChange;

/// Each update succeeds or fails by itself.
pub(super) fn update_topics(
    config: &ControllerConfig,
    draft: &mut Draft<'_>,
    meter: &mut Meter<'_>,
    mirror: &str,
    updates: Vec<TopicUpdate>,
) -> Response {
    let apply = |update| update_topic(config, draft, meter, mirror, update);
    Response::Items(updates.into_iter().map(apply).collect())
}

/// Returns the results that the updates would have, as a dry run on a copy of the image. The mirror need not exist.
pub(crate) fn rehearse_updates(
    config: &ControllerConfig,
    image: &Image,
    mirror: &str,
    updates: Vec<TopicUpdate>,
) -> Vec<Result<(), Failure>> {
    let mut state = State::from_image(image.clone());
    let mut mutations = Mutations::new(&config.static_configs);
    // No client quota is charged, just as for a supervisor's real request.
    let mut meter = mutations.meter(image, &Request::Barrier);
    let apply = |update| update_topic(config, &mut Draft::new(&mut state), &mut meter, mirror, update);
    updates.into_iter().map(apply).collect()
}

fn update_topic(
    config: &ControllerConfig,
    draft: &mut Draft<'_>,
    meter: &mut Meter<'_>,
    mirror: &str,
    update: TopicUpdate,
) -> Result<(), Failure> {
    let TopicUpdate { change, unset, replicas, copied } = update;
    match change {
        TopicChange::Create { name, id, source_id, partitions, configs, at_ms } => {
            // The request may be older than the promotion and the deletion of the topic.
            if draft.image().mirror_has_promoted(mirror, &name) {
                let message = format!("mirror {mirror} has already promoted topic {name}");
                return Err(Failure { code: ErrorCode::TopicAlreadyExists, message });
            }
            require_active_broker(draft.image())?;
            let configs = configs.into_iter().map(|(name, value)| (name, Some(value))).collect();
            let replication_factor = replication_factor(config, draft.image(), replicas);
            let topic =
                CreatableTopic { name, id, partitions, replication_factor, assignments: vec![], configs };
            let protect_internal = true;
            let Response::Topics(mut created) =
                topics::create_topics(config, draft, meter, &[topic], protect_internal, &[])
            else {
                unreachable!("a creation has a result for each topic")
            };
            created.remove(0)?;

            let origin = Mirrored {
                mirror: mirror.to_owned(),
                source_id,
                stage: MirrorStage::Copying,
                caught_up_at: Millis(at_ms),
                may_lack_tombstones: false,
            };
            // Write the origin in the same batch, so that no image ever lets a producer write to the topic.
            draft.write_last(&with_origin(id, origin));
            if let Some(copied) = copied {
                draft.write_last(&with_copied(id, copied));
            }
        }
        TopicChange::Grow { id, total } => {
            let Some((topic, _)) = copying(draft.image(), id) else { return Ok(()) };
            if topic.partition_count() >= total {
                return Ok(());
            }
            require_active_broker(draft.image())?;
            let requested = PartitionsToCreate { name: topic.name.to_string(), total, assignments: None };
            let mut placement = Placement::new(draft.image());
            topics::grow(config, draft, &mut placement, &requested)?;
        }
        TopicChange::Configure { id, configs } => {
            configure(config, draft, id, edits(configs, unset), copied)?
        }
        TopicChange::Halt { id, reason } => halt(draft, id, &reason),
        TopicChange::CaughtUp { id, at_ms, may_lack_tombstones } => change_origin(draft, id, |origin| {
            origin.caught_up_at = Millis(at_ms);
            origin.may_lack_tombstones |= may_lack_tombstones;
        }),
    }
    Ok(())
}

/// Fails if all brokers are fenced. Placement would fail too, but its error code would indicate a permanent lack of brokers.
fn require_active_broker(image: &Image) -> Result<(), Failure> {
    if image.brokers().any(|broker| broker.is_active() && !image.is_leaving(broker.node)) {
        return Ok(());
    }
    Err(Failure { code: ErrorCode::BrokerNotAvailable, message: "all brokers here are fenced".to_owned() })
}

/// Returns the source's replication factor, capped at the number of brokers, or -1 if the default is at least as high.
fn replication_factor(config: &ControllerConfig, image: &Image, of_source: Option<usize>) -> i16 {
    let possible = i16::try_from(of_source.unwrap_or(0).min(staying_brokers(image))).unwrap_or(i16::MAX);
    if possible > config.default_replication_factor { possible } else { -1 }
}

fn edits(set: ConfigMap, unset: Vec<String>) -> Wanted {
    let set = set.into_iter().map(|(name, value)| ConfigEdit { name, op: ConfigOp::Set, value: Some(value) });
    let unset = unset.into_iter().map(|name| ConfigEdit { name, op: ConfigOp::Delete, value: None });
    Wanted::Edited(set.chain(unset).collect())
}

fn configure(
    config: &ControllerConfig,
    draft: &mut Draft<'_>,
    id: TopicId,
    wanted: Wanted,
    copied: Option<CopiedSettings>,
) -> Result<(), Failure> {
    let Some((topic, _)) = copying(draft.image(), id) else { return Ok(()) };
    let (resource, changes) = topic_changes(config, draft.image(), &topic.name, &wanted)?;
    let concerns_replication = changes.iter().any(|change| change.name == MIN_INSYNC_REPLICAS);
    if concerns_replication {
        clear_eligible(draft, resource);
    }

    let record = |ConfigChange { name, value }| Record::Config { resource, name, value };
    let mut records: Vec<_> = changes.into_iter().map(record).collect();
    records.extend(copied.map(|copied| with_copied(id, copied)));
    draft.write(&records)?;
    if concerns_replication {
        complete_ready(draft);
    }
    Ok(())
}

/// Removes each setting of a promoted topic that was a default at the source and equals the default of every broker here. No
/// effective value changes. If a broker's defaults are unknown, all settings are kept.
pub(super) fn inherit(
    draft: &mut Draft<'_>,
    topics: &[TopicId],
    defaults: &Defaults,
) -> Result<(), ControllerError> {
    let image = draft.image().clone();
    if !defaults.is_complete(&image) {
        return Ok(());
    }
    for id in topics {
        let Some(topic) = draft.image().topic(*id).cloned() else { continue };
        if topic.mirrored().is_some() || topic.copied_settings().is_empty() {
            continue;
        }
        let resource = ConfigResource::Topic(topic.id);
        let mut records = vec![with_copied(topic.id, CopiedSettings::default())];
        for name in &topic.copied_settings().inherited {
            if topic.configs.get(name).is_some_and(|value| defaults.all_give(&image, name, value)) {
                records.push(Record::Config { resource, name: name.clone(), value: None });
            }
        }
        draft.write_splitting_before(&records);
    }
    Ok(())
}

fn with_copied(id: TopicId, copied: CopiedSettings) -> Record {
    Record::Mirror(MirrorRecord::Settings { id, copied })
}
