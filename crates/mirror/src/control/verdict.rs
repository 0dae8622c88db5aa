//! Evaluates a round for the planned promotion that requested it: which incompatibilities the order accepts, what it waits for,
//! and why it fails.

use std::collections::BTreeSet;

use norn_core::{
    controller::NoteChange,
    metadata::{Image, Mirror},
    mirror::{
        acceptance::{self, AcceptError},
        incompatibility::Incompatibilities,
    },
};
use norn_env::clock;
use serde::{Deserialize, Serialize};

use super::{Mirrors, findings::Findings, mailbox::Order, round::CONTROLLER_TIMEOUT};

pub(super) const COMPARING: &str = "the topics are compared with the source";

/// The state of an order after its last round. The order is complete once `waits` is empty.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Verdict {
    pub waits: Vec<String>,
    /// The incompatibilities that the order accepts. They are determined in its first complete round, so that `KIND:*` does not
    /// cover later ones.
    pub accepted: Option<BTreeSet<String>>,
    pub refusal: Option<AcceptError>,
}

impl Verdict {
    pub fn waiting(text: &str) -> Verdict {
        Verdict { waits: vec![text.to_owned()], ..Verdict::default() }
    }

    /// Builds a rejection. The error is also put in `waits`, because an order without waits is complete.
    fn refused(error: AcceptError, accepted: Option<BTreeSet<String>>) -> Verdict {
        Verdict { waits: vec![error.to_string()], accepted, refusal: Some(error) }
    }
}

/// Returns the order's verdict after a round. `accepted` comes from the order's previous verdict.
pub(super) async fn conclude(
    mirrors: &Mirrors,
    mirror: &Mirror,
    order: &Order,
    accepted: Option<BTreeSet<String>>,
    findings: &Findings,
    present: &Incompatibilities,
) -> Verdict {
    let mut waits = findings.waits(&order.topics);
    let accepted = match accepted {
        Some(names) => names,
        None if !findings.has_compared(&[]) => return Verdict { waits, ..Verdict::default() },
        None => match accept(mirrors, mirror, order, present).await {
            Ok(names) => names,
            Err(verdict) => return verdict,
        },
    };

    let image = mirrors.controller.image();
    if let Err(error) = acceptance::check_promotion(&image, &mirror.name, present, &accepted, &order.topics) {
        return Verdict::refused(error, Some(accepted));
    }

    // The round may have stopped at an incompatibility that another command has accepted since.
    if waits.is_empty() && !order.dry_run && !is_executed(&image, &mirror.name, order) {
        waits.push(COMPARING.to_owned());
    }
    Verdict { waits, accepted: Some(accepted), refusal: None }
}

/// Finds the incompatibilities that the order accepts. They are stored, except in a dry run.
async fn accept(
    mirrors: &Mirrors,
    mirror: &Mirror,
    order: &Order,
    present: &Incompatibilities,
) -> Result<BTreeSet<String>, Verdict> {
    let image = mirrors.controller.image();
    let meant: Incompatibilities = present
        .iter()
        .filter(|incompatibility| {
            incompatibility.concerns(&order.topics) || order.accept.contains(&incompatibility.name)
        })
        .cloned()
        .collect();
    let mut words = order.accept.clone();
    // A command that is repeated after its promotion may name incompatibilities that no longer exist.
    if is_executed(&image, &mirror.name, order) {
        words.retain(|word| word.ends_with(":*") || present.contains(word));
    }
    let names = acceptance::resolve(&image, &mirror.name, &meant, &words)
        .map_err(|error| Verdict::refused(error, None))?;

    if !order.dry_run {
        let deadline = clock::now() + CONTROLLER_TIMEOUT;
        let stored = mirrors.store_notes(mirror.id, &names, NoteChange::Accept, deadline).await;
        stored.map_err(|failure| {
            Verdict::waiting(&format!("the accepted differences could not be stored: {failure}"))
        })?;
    }
    Ok(names)
}

fn is_executed(image: &Image, mirror: &str, order: &Order) -> bool {
    let mut left = image.topics_of_mirror(mirror).into_iter().filter(|(topic, _)| topic.mirrored().is_some());
    !left.any(|(topic, _)| order.topics.is_empty() || order.topics.contains(&topic.name.to_string()))
}
