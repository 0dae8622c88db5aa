//! Generates worlds with misbehaving clients, which repeat requests, drop responses, or keep a transaction open throughout the
//! faults.

use std::time::Duration;

use norn_clients::workload::txn_plan::{LASTING_TIMEOUT_MS, ProducerPlan, Protocol, TxnRole};
use norn_clients::workload::{ClientMisbehaviour, Role};
use norn_env::sim::Stream;

use super::Tape;
use crate::faults::FaultKind::{self, *};

/// The share of the worlds with duplicates and lost responses: of those with transactions, consumer or share groups, and of the others.
const MISBEHAVING_WITH_EPOCHS: f64 = 0.7;
const MISBEHAVING: f64 = 0.35;
/// The share of the worlds with consumer groups whose members stay.
const STEADY_GROUPS: f64 = 0.2;
/// The share of the worlds with groups that also have misbehaving members.
const FICKLE_MEMBERS: f64 = 0.4;
/// The share of the suitable worlds in which a transaction outlasts the faults.
const LASTING: f64 = 0.4;
/// The faults after which brokers may have lost or expired the state of a producer, a transaction or a group.
const FORGETFUL: [FaultKind; 7] =
    [UncleanElection, LostMajority, Recreate, Trim, BitFlip, SegmentLoss, ClockJump];

/// Generates the clients' misbehaviour for a world whose faults and settings are complete.
pub(super) fn draw(rng: &Stream, tape: &mut Tape) {
    let plan = &tape.clients;
    let has_epochs = plan.transactions.is_some() || plan.groups.is_some() || !plan.share_groups().is_empty();
    if rng.chance(if has_epochs { MISBEHAVING_WITH_EPOCHS } else { MISBEHAVING }) {
        tape.misbehaviour.repeat_percent = *rng.pick(&[10, 30]);
        tape.misbehaviour.loss_percent = *rng.pick(&[3, 10, 20]);
    }
    tape.misbehaviour.keeps_generations = rng.chance(0.5);
    tape.misbehaviour.has_steady_groups = plan.groups.is_some() && rng.chance(STEADY_GROUPS);

    // A replica that begins at a new log start knows no transaction below it, in Kafka too.
    let is_trimmed = tape.faults.iter().any(|timed| timed.fault.kind() == Trim);
    let is_limited = tape.world.brokers[0].config.contains_key("transaction.max.timeout.ms");
    if plan.transactions.is_some() && !is_trimmed && !is_limited && rng.chance(LASTING) {
        let protocols = vec![Protocol::V1, Protocol::V2];
        let producer = ProducerPlan {
            id: "lasting".to_owned(),
            is_shared: false,
            timeout_ms: LASTING_TIMEOUT_MS,
            protocols,
        };
        tape.clients.add_client(rng, Role::Transactional(TxnRole::Write(producer)));
    }
    tape.misbehaviour.has_fickle_members = rng.chance(FICKLE_MEMBERS);
}

impl Tape {
    /// Returns the clients' misbehaviour, with the times that follow from the phases and the faults.
    pub fn timed_misbehaviour(&self) -> ClientMisbehaviour {
        let chaos = self.world.phases.chaos();
        // With this setting, any fault may lead to an unclean election.
        let is_unclean = self.world.brokers.iter().any(|broker| {
            broker.config.get("unclean.leader.election.enable").is_some_and(|value| value == "true")
        });
        let forgetful =
            self.faults.iter().filter(|timed| is_unclean || FORGETFUL.contains(&timed.fault.kind()));

        let mut misbehaviour = self.misbehaviour;
        misbehaviour.until = Duration::from_millis(chaos.end);
        misbehaviour.forgetful_from =
            forgetful.map(|timed| Duration::from_millis(chaos.start + timed.at_ms)).min();
        misbehaviour
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::Fault;
    use crate::tape::Timed;

    #[test]
    fn brokers_must_remember_until_a_fault_gives_records_up() {
        let mut tape = Tape::idle(1);
        tape.faults.push(Timed::new(100, Fault::Restart { broker: 0 }));
        assert_eq!(tape.timed_misbehaviour().forgetful_from, None);

        tape.faults.push(Timed::new(500, Fault::Recreate { topic: "t".to_owned() }));
        let at = Duration::from_millis(tape.world.phases.chaos().start + 500);
        assert_eq!(tape.timed_misbehaviour().forgetful_from, Some(at));
    }
}
