//! The final read of transactions: it waits until all have ended, and then reads their records and offsets.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::DescribeTransactionsRequest;
use norn_env::clock::{self, Instant};

use super::calls::{ALWAYS, Caller, To};
use super::offsets::{self, GROUP};
use super::reader::Reader;
use crate::check::{Event, TopicPartition, TxnEvent};
use crate::client::text;
use crate::workload::actor::Actor;
use crate::workload::txn_plan::TOPICS;

/// The time in which all transactions must end, either by timeout or through the partition leader if a marker was lost. Kafka
/// checks for timeouts every 10 s.
const ENDED_WITHIN: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub async fn run(actor: &mut Actor) {
    let Some(plan) = actor.plan.transactions.clone() else { return };
    let ids = actor.history().with(|events| {
        events
            .iter()
            .filter_map(|event| match event {
                Event::Txn(TxnEvent::Began { id, .. }) => Some(id.clone()),
                _ => None,
            })
            .collect::<BTreeSet<_>>()
    });
    if ids.is_empty() {
        return;
    }

    let mut caller = Caller::default();
    let deadline = clock::now() + ENDED_WITHIN;
    for id in ids {
        wait_for_end(actor, &mut caller, id, deadline).await;
    }
    for tp in plan.partitions_of(&TOPICS) {
        read(actor, tp, deadline).await;
    }

    let input = plan.partitions_of(&TOPICS[..1]);
    while offsets::fetch(actor, &mut caller, &input, true).await.is_none() {
        if clock::now() > deadline {
            return give_up(actor, None, format!("group {GROUP} has pending offsets"));
        }
        clock::sleep(POLL_INTERVAL).await;
    }
}

async fn wait_for_end(actor: &mut Actor, caller: &mut Caller, id: Arc<str>, deadline: Instant) {
    let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![text(&id).into()]);
    let to = To::Transactions(id.clone());
    while let Ok(response) = caller.ask(actor, &to, ALWAYS, 0..=0, |_, _| request.clone()).await {
        let state =
            response.response.transaction_states.first().map(|state| state.transaction_state.to_string());
        let Some(state) = state.filter(|state| state == "Ongoing" || state.starts_with("Prepare")) else {
            return;
        };
        if clock::now() > deadline {
            return give_up(actor, None, format!("the transaction of {id} is in the state {state}"));
        }
        clock::sleep(POLL_INTERVAL).await;
    }
}

async fn read(actor: &mut Actor, tp: TopicPartition, deadline: Instant) {
    let mut reader = Reader::new(false);
    reader.positions.insert(tp.clone(), 0);
    // Other partitions may have used the time up.
    let mut deadline = deadline.max(clock::now() + 4 * POLL_INTERVAL);
    loop {
        let before = reader.positions[&tp];
        reader.poll(actor, POLL_INTERVAL.as_millis() as i32).await;
        let position = reader.positions[&tp];
        let (last_stable, hw) = reader.ends.get(&tp).copied().unwrap_or((-1, -1));
        if hw >= 0 && last_stable == hw && position >= hw {
            actor.record_txn(TxnEvent::ReadBack { tp: tp.clone() });
            return Reader::read_followers(actor, &tp, hw).await;
        }
        if position > before {
            deadline = deadline.max(clock::now() + 4 * POLL_INTERVAL);
        } else if clock::now() > deadline {
            let ends = format!("the last stable offset is {last_stable} and the high watermark {hw}");
            let detail = format!("{tp}: the final read is stuck at offset {position}: {ends}");
            return give_up(actor, Some(tp), detail);
        } else {
            // A fetch of corrupt records fails at once, and may do so until the deadline.
            clock::sleep(POLL_INTERVAL / 4).await;
        }
    }
}

fn give_up(actor: &Actor, tp: Option<TopicPartition>, detail: String) {
    actor.record_txn(TxnEvent::Stuck { tp, detail, at: actor.history().now() });
}
