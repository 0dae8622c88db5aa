//! Finds the groups that commit at the source after the promotion of their topics.

use std::{collections::BTreeMap, sync::Arc};

use norn_core::{
    group::LocalOffset,
    metadata::{Image, MirrorStage, Topic},
    mirror::progress::Commit,
};
use norn_protocol::types::{Offset, TopicId};

use super::{
    Mirrors,
    offsets::{self, GroupOffsets, TopicOffsets},
    positions::{GroupIds, listed},
    round::Round,
};

/// The offsets that the source had in each topic at its promotion, as far as this supervisor knows them.
pub(super) type LastOffsets = BTreeMap<TopicId, Arc<TopicOffsets>>;

/// Reports the groups with late commits. `promoted` has the source's current offsets.
pub(super) async fn report(round: &mut Round<'_>, image: &Image, promoted: &BTreeMap<TopicId, TopicOffsets>) {
    let known = &mut round.memory.last_offsets;
    known.retain(|id, _| image.topic(*id).is_some_and(|topic| topic.mirrored().is_none()));
    recover(round.mirrors, image, promoted, known).await;

    let mut late = GroupIds::new();
    let mut is_planned = false;
    for (id, present) in promoted {
        let Some((topic, last)) = image.topic(*id).zip(known.get(id)) else { continue };
        for commit in present.commits.iter().filter(|commit| !has_offset(last, commit)) {
            late.insert(commit.group.to_string());
            is_planned |= planned_ends(topic).is_some();
        }
    }
    if late.is_empty() {
        return;
    }

    let text = format!(
        "these groups have committed at the source after the promotion of their topics: {}. Move their \
         consumers, which will process those records again in this cluster",
        listed(&late)
    );
    if is_planned {
        round.findings.health_issue(text);
    } else {
        round.findings.warning(text);
    }
}

fn has_offset(last: &TopicOffsets, commit: &Commit) -> bool {
    let wanted = (&commit.group, commit.partition, commit.offset);
    last.commits.binary_search_by(|known| (&known.group, known.partition, known.offset).cmp(&wanted)).is_ok()
}

fn planned_ends(topic: &Topic) -> Option<&[Offset]> {
    match &topic.origin()?.stage {
        MirrorStage::Promoted { is_forced: false, ends } => Some(ends),
        _ => None,
    }
}

/// Determines the last offsets of the topics that another supervisor promoted. They are the source's current offsets, unless a
/// planned promotion stored different offsets in this cluster.
async fn recover(
    mirrors: &Mirrors,
    image: &Image,
    promoted: &BTreeMap<TopicId, TopicOffsets>,
    known: &mut LastOffsets,
) {
    for (id, present) in promoted {
        let Some(topic) = image.topic(*id) else { continue };
        if present.is_partial || known.contains_key(id) {
            continue;
        }

        let mut last = present.clone();
        if let Some(ends) = planned_ends(topic) {
            let found = offsets::look_up(mirrors, &GroupOffsets::for_topic(&topic.name, *id, present)).await;
            // An unresponsive coordinator thus costs a round only one timeout.
            if found.iter().any(|found| found.as_ref().is_err_and(|code| code.is_retriable())) {
                return;
            }
            for (commits, found) in last.parts_mut().zip(found) {
                for (commit, here) in commits.iter_mut().zip(found.unwrap_or_default()) {
                    let LocalOffset::Copied(copied) = here else { continue };
                    let was_capped =
                        commit.offset > copied && ends.get(commit.partition.0 as usize) == Some(&copied);
                    if !was_capped {
                        commit.offset = copied;
                    }
                }
            }
        }
        known.insert(*id, Arc::new(last));
    }
}
