//! The part of a round that copies topics, their settings and the ACLs from the source.

use std::collections::BTreeMap;

use norn_core::{
    Millis,
    acl::Operation,
    controller::{Failure, MirrorStep, Response},
    metadata::Image,
    mirror::{
        acls,
        defaults::Defaults,
        plan::{Plan, TopicUpdate},
        topics::{self, Comparison, Listed, Listing, TopicChange},
        translation::SourceSettings,
    },
};
use norn_env::{clock, rand};
use norn_protocol::types::TopicId;
use tracing::info;
use uuid::Uuid;

use super::{
    defaults::KnownDefaults,
    error::RoundError,
    findings::Findings,
    reader::View,
    report::{new_topics, note_plan},
    round::{Round, late, request},
};

/// The maximum number of changes per controller request. The controller handles nothing else during a request.
const CHANGES_AT_ONCE: usize = 50;

/// The state that this part keeps between rounds.
#[derive(Default)]
pub(super) struct FollowMemory {
    defaults: KnownDefaults,
}

pub(super) async fn follow(round: &mut Round<'_>) -> Result<(), RoundError> {
    let mirrors = round.mirrors;
    let defaults = round.memory.follow.defaults.refresh(mirrors, &mirrors.controller.image()).await;
    follow_topics(round, &defaults).await?;

    let image = mirrors.controller.image();
    if round.mirror.options.acls {
        let follows = image.mirror(&round.mirror.name).is_some_and(|mirror| !mirror.was_promoted);
        let outcome = if follows {
            follow_acls(round, &image, &defaults).await
        } else {
            compare_denials(round, &image).await
        };
        if let Err(error) = outcome {
            round.findings.error(None, error);
        }
    }
    Ok(())
}

async fn follow_topics(round: &mut Round<'_>, defaults: &Defaults) -> Result<(), RoundError> {
    let image = round.mirrors.controller.image();
    let view = round.view;
    let compared = topics::compare(&image, &round.mirror.name, round.selection, &view.topics);
    round.memory.report.new = new_topics(view, &compared.new);
    note_unreadable(&view.topics, &compared.unreadable, round.findings);
    let names = [&compared.new[..], &compared.continued].concat();
    let mut settings = round.reader.configs(view, None, &names, round.findings).await?;

    let mut plan = make_plan(&image, defaults, &compared, view, &settings);
    let reconfigured = plan.reconfigured();
    if !reconfigured.is_empty() {
        ask_each_broker(round, &reconfigured, &mut settings).await;
        plan = make_plan(&image, defaults, &compared, view, &settings);
    }
    if !plan.updates.is_empty() {
        let mut changed: Vec<_> = plan.updates.iter().map(|(name, _)| name.clone()).collect();
        changed.dedup();
        round.reader.confirm(view, &changed).await?;
        late().await;
        let results = send(round, &plan.updates).await?;
        plan.conclude(results);
    }
    round.memory.report.new = new_topics(view, &plan.new);
    note_plan(plan, round.findings);

    if let Err(error) = halt_gone(round, &image, compared.doubtful).await {
        round.findings.error(None, error);
    }
    Ok(())
}

pub(super) fn make_plan(
    image: &Image,
    defaults: &Defaults,
    compared: &Comparison,
    view: &View,
    settings: &BTreeMap<String, SourceSettings>,
) -> Plan {
    let new_id = || TopicId(Uuid::from_bytes(rand::uuid_bytes()));
    Plan::of(image, defaults, compared, &view.topics, settings, Millis(clock::wall_ms()), new_id)
}

/// Compares the settings of these topics with those that each broker of the source reports.
async fn ask_each_broker(
    round: &mut Round<'_>,
    names: &[String],
    settings: &mut BTreeMap<String, SourceSettings>,
) {
    let view = round.view;
    for broker in &view.brokers {
        let said = round.reader.configs(view, Some(*broker), names, round.findings).await;
        let said = said.inspect_err(|error| round.findings.error(None, error)).unwrap_or_default();
        for name in names {
            if let Some(first) = settings.get_mut(name) {
                first.compare_with(said.get(name));
            }
        }
    }
}

/// Asks the controller to make the changes. A failed change is recorded as an error of its topic.
pub(super) async fn change(
    round: &mut Round<'_>,
    changes: Vec<(String, TopicChange)>,
) -> Result<(), RoundError> {
    let updates: Vec<_> =
        changes.into_iter().map(|(topic, change)| (topic, TopicUpdate::from(change))).collect();
    let results = send(round, &updates).await?;
    for ((topic, _), result) in updates.iter().zip(results) {
        if let Err(failure) = result {
            round.findings.error(Some(topic), failure);
        }
    }
    Ok(())
}

/// Returns the controller's response to each update.
async fn send(
    round: &mut Round<'_>,
    updates: &[(String, TopicUpdate)],
) -> Result<Vec<Result<(), Failure>>, RoundError> {
    let mut all = vec![];
    for chunk in updates.chunks(CHANGES_AT_ONCE) {
        let step = MirrorStep::Updates(chunk.iter().map(|(_, update)| update.clone()).collect());
        let results = match request(round.mirrors, round.mirror.id, round.mark.epoch, step).await? {
            Response::Items(results) if results.len() == chunk.len() => results,
            _ => return Err(RoundError::ChangesUnanswered),
        };
        for ((topic, update), result) in chunk.iter().zip(&results) {
            if result.is_ok() {
                log(&round.mirror.name, topic, update);
            }
        }
        all.extend(results);
    }
    Ok(all)
}

fn log(mirror: &str, topic: &str, update: &TopicUpdate) {
    match &update.change {
        TopicChange::Create { .. } => info!("mirror {mirror} has created topic {topic}"),
        TopicChange::Grow { total, .. } => {
            info!("mirror {mirror} has expanded topic {topic} to {total} partitions")
        }
        TopicChange::Configure { configs, .. } if !configs.is_empty() => {
            info!("mirror {mirror} has set {configs:?} on topic {topic}")
        }
        _ => {}
    }
    if !update.unset.is_empty() {
        info!("mirror {mirror} has unset {:?} on topic {topic}", update.unset);
    }
}

/// Halts those of the topics that no broker of the source has any more.
async fn halt_gone(round: &mut Round<'_>, image: &Image, mut names: Vec<String>) -> Result<(), RoundError> {
    let view = round.view;
    let mut halts = vec![];
    for broker in &view.brokers {
        if names.is_empty() {
            break;
        }
        let listing = round.reader.look_up(view, Some(*broker), &names).await?;
        halts.clear();
        for topic in names.iter().filter_map(|name| image.topic_by_name(name)) {
            let name = topic.name.to_string();
            match topics::halt_reason(&listing, topic) {
                Some(reason) => {
                    halts.push((name, TopicChange::Halt { id: topic.id, reason: reason.to_owned() }))
                }
                None => note_unreadable(&listing, &[name], round.findings),
            }
        }
        names = halts.iter().map(|(name, _)| name.clone()).collect();
    }
    change(round, halts).await
}

async fn follow_acls(round: &mut Round<'_>, image: &Image, defaults: &Defaults) -> Result<(), RoundError> {
    let view = round.view;
    let wanted = round.reader.acls(None, round.findings).await?;
    for incompatibility in acls::incompatibilities(image, defaults, &wanted.known, wanted.unknown) {
        round.findings.difference(incompatibility);
    }

    let (added, removed) = acls::changes(image, &round.mirror.name, &wanted.known);
    let more = added.len();
    let fewer = removed.len();
    if more + fewer > 0 {
        // One broker with stale metadata must not restore a revoked permission.
        for broker in &view.brokers {
            if round.reader.acls(Some(*broker), round.findings).await?.known != wanted.known {
                return Err(RoundError::AclsDisputed);
            }
        }
        request(round.mirrors, round.mirror.id, round.mark.epoch, MirrorStep::Acls { added, removed })
            .await?;
        info!("mirror {} has added {more} ACLs, and removed {fewer}", round.mirror.name);
    }
    Ok(())
}

/// Compares the deny ACLs of the topics that the mirror gained after its migration ended.
async fn compare_denials(round: &mut Round<'_>, image: &Image) -> Result<(), RoundError> {
    if image.mirror_is_promoted(&round.mirror.name) {
        return Ok(());
    }
    let listed = round.reader.acls(None, round.findings).await?;
    for incompatibility in acls::missing_denials(image, &round.mirror.name, &listed.known) {
        round.findings.difference(incompatibility);
    }
    Ok(())
}

pub(super) fn note_unreadable(listing: &Listing, names: &[String], findings: &mut Findings) {
    for name in names {
        match listing.get(name) {
            Some(Listed::Denied) => findings.deny(Some(name), Operation::Read, &format!("topic {name}")),
            _ => findings.error(Some(name), "some brokers of the source do not return its metadata"),
        }
    }
}
