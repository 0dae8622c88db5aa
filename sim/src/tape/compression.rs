//! Gives topics a `compression.type`, which the operator may change for some time.

use norn_clients::client::{COMPRESSION_TYPE, Compression};
use norn_env::sim::Stream;

use super::schedule::QUIET_MS;
use super::{Tape, Timed};
use crate::faults::Fault;

/// The share of the worlds with the setting. Recompression costs CPU time.
const COMPRESSING: f64 = 0.25;
/// The probability that a topic of such a world has the setting.
const OF_TOPIC: f64 = 0.7;
/// The probability that the operator changes the setting of the first topic.
const CHANGED: f64 = 0.4;

/// Draws the codecs of the topics of the clients and of a mirror's source. The operator acts only if it `may_change` settings.
pub(super) fn draw(rng: &Stream, tape: &mut Tape, may_change: bool) {
    if !rng.chance(COMPRESSING) {
        return;
    }
    let codec = || rng.pick(&Compression::ALL).setting().to_owned();
    let plan = &mut tape.clients;
    let of_clients = plan.topics.iter_mut().filter(|topic| !topic.auto).map(|topic| &mut topic.configs);
    let of_transactions = plan.transactions.iter_mut().map(|transactions| &mut transactions.configs);
    let mirrored = tape.mirror.iter_mut().flat_map(|mirror| &mut mirror.topics);
    for configs in of_clients.chain(of_transactions).chain(mirrored.map(|topic| &mut topic.plan.configs)) {
        if rng.chance(OF_TOPIC) {
            configs.insert(COMPRESSION_TYPE.to_owned(), codec());
        }
    }

    if may_change && !tape.faults.is_empty() && rng.chance(CHANGED) {
        let change = Fault::Configure {
            topic: plan.topics[0].name.clone(),
            name: COMPRESSION_TYPE.to_owned(),
            value: codec(),
            for_ms: rng.range(300..3_000),
        };
        // A fault follows the change, so that retries and replicas meet both codecs.
        let fault_ms = rng.pick(&tape.faults).at_ms.min(tape.world.phases.chaos_ms - QUIET_MS);
        tape.faults.push(Timed::new(fault_ms.saturating_sub(rng.below(300)), change));
        tape.faults.sort_by_key(|timed| timed.at_ms);
    }
}
