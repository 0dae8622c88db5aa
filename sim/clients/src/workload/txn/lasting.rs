//! A transaction that outlasts all faults: its producer opens it at the start, and commits or aborts it after the last fault.
//!
//! The open transaction blocks the readers, the cleaner and the tiered uploads of its partition. It therefore writes to only one
//! partition, usually of the output topic.

use std::slice;
use std::time::Duration;

use kafka_protocol::ResponseError::{self, *};

use super::calls::Caller;
use super::offsets::{self, GROUP};
use super::producer::{Exposure, Producer, Txn};
use super::writer::pause_after_refusal;
use crate::check::TopicPartition;
use crate::workload::Phase;
use crate::workload::actor::Actor;
use crate::workload::commits::Committer;
use crate::workload::txn_plan::{ProducerPlan, TOPICS};

/// The probability that the transaction writes to the input of the copiers and share groups.
const BLOCKS_INPUT: f64 = 0.2;
/// The probability that the transaction has a pending offset.
const HAS_OFFSET: f64 = 0.4;
/// The longest pause before the transaction begins, so that other producers write earlier records.
const BEGINS_WITHIN_MS: u64 = 1_000;
/// The errors which say that the coordinator has ended or forgotten a transaction.
const ENDED: [ResponseError; 4] =
    [ProducerFenced, InvalidProducerEpoch, InvalidTxnState, InvalidProducerIdMapping];

/// Runs until the faults have ended and no transaction of this id is open. Each new producer aborts the transaction that its
/// predecessor left open.
pub async fn run(actor: &mut Actor, plan: ProducerPlan) {
    let Some(partitions) = actor.plan.transactions.as_ref().map(|all| all.partitions) else { return };
    let [input, output] = TOPICS.map(|topic| TopicPartition::new(&topic.into(), partitions - 1));
    let written = if actor.cluster.rng().chance(BLOCKS_INPUT) { &input } else { &output };
    let pause = Duration::from_millis(actor.cluster.rng().below(BEGINS_WITHIN_MS));
    actor.rest(pause).await;

    let _op = actor.begin("end the transaction that outlasts the faults");
    loop {
        let mut producer = Producer::new(actor, &plan, plan.id.as_str().into());
        match producer.prepare(actor).await {
            Ok(_) if actor.works() => {}
            Ok(_) => break,
            Err(error) if error == InvalidTransactionTimeout.code() && !actor.works() => return,
            Err(_) => {
                pause_after_refusal(actor).await;
                continue;
            }
        }

        let mut txn = producer.begin(actor, Exposure::Never);
        match transact(actor, &mut producer, &mut txn, written, &output).await {
            Ok(()) if !producer.is_exposed() => break,
            Ok(()) => {}
            Err(error) => {
                producer.give_up(actor, &txn, error).await;
                actor.think().await;
            }
        }
    }

    // The check is skipped if a fault may have deleted the topic, since that also deletes the offset.
    if actor.misbehaviour.forgetful_from.is_none() {
        let mut caller = Caller::default();
        while offsets::fetch(actor, &mut caller, slice::from_ref(&output), true).await.is_none() {
            actor.cluster.pause().await;
        }
    }
}

/// Writes to one partition, and sometimes commits an offset for `consumed`, a partition for which no copier commits.
async fn transact(
    actor: &mut Actor,
    producer: &mut Producer,
    txn: &mut Txn,
    written: &TopicPartition,
    consumed: &TopicPartition,
) -> Result<(), i16> {
    producer.write(actor, txn, written).await?;
    if actor.cluster.rng().chance(HAS_OFFSET) {
        let fetched = offsets::fetch(actor, &mut Caller::default(), slice::from_ref(consumed), false).await;
        if let Some((_, lookup)) = fetched {
            let by = Committer { group: GROUP.into(), generation: -1, member: String::new(), instance: None };
            producer.write_offsets(actor, txn, &by, lookup, &[(consumed.clone(), 0..1)]).await?;
        }
    }

    // During the faults, an unanswered InitProducerId may arrive late and fence the producer.
    let must_survive = *actor.phase.borrow() < Phase::Chaos && actor.misbehaviour.forgetful_from.is_none();
    while actor.works() {
        actor.rest(Duration::from_secs(60)).await;
    }
    let ended = finish(actor, producer, txn, written).await;
    if let Some(error) = ended.err().filter(|error| must_survive && is_among(*error, &ENDED)) {
        let id = producer.id();
        actor.unexpected(format!("the open transaction of {id} in {written} got error {error} long before its timeout, without fencing or data loss"));
    }
    ended
}

async fn finish(
    actor: &mut Actor,
    producer: &mut Producer,
    txn: &mut Txn,
    tp: &TopicPartition,
) -> Result<(), i16> {
    if actor.cluster.rng().chance(0.3) {
        producer.write(actor, txn, tp).await?;
    }
    let commits = actor.cluster.rng().chance(0.5);
    producer.end(actor, txn, commits).await
}

fn is_among(code: i16, errors: &[ResponseError]) -> bool {
    errors.iter().any(|error| error.code() == code)
}
