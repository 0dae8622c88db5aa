//! Keeps the leader epochs of mirrored partitions high enough that a promotion starts above the epochs of their source.

use norn_core::{
    controller::MirrorStep,
    mirror::{epochs, topics::original},
};
use tracing::info;

use super::{
    error::RoundError,
    round::{Round, request},
};

/// The maximum number of partitions per controller request. The controller handles nothing else during a request.
const RAISES_AT_ONCE: usize = 1000;

/// Raises the epochs of the copies whose source was itself promoted.
pub(super) async fn follow_epochs(round: &mut Round<'_>) -> Result<(), RoundError> {
    let image = round.mirrors.controller.image();
    let mut raises = vec![];
    for (topic, _) in image.topics_of_mirror(&round.mirror.name) {
        if topic.mirrored().is_none() {
            continue;
        }
        let Some(source) = original(&round.view.topics, topic) else { continue };
        raises.extend(epochs::raises(topic, &source.leaders));
        if !source.leaders.iter().all(|(_, epoch)| epochs::has_epoch_range_after(*epoch)) {
            round.findings.warning(format!(
                "topic {} has exhausted its leader epochs at the source: restart its consumers when they \
                 move to this cluster",
                topic.name
            ));
        }
    }

    for chunk in raises.chunks(RAISES_AT_ONCE) {
        let step = MirrorStep::RaiseEpochs(chunk.to_vec());
        request(round.mirrors, round.mirror.id, round.mark.epoch, step).await?;
        info!("mirror {} has raised the leader epochs of {} partitions", round.mirror.name, chunk.len());
    }
    Ok(())
}
