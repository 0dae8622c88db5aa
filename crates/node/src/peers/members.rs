//! Keeps one sender for each other member of the quorum.

use std::{collections::BTreeMap, sync::Arc};

use norn_env::{
    select,
    task::{self, Handle},
};
use norn_quorum::{Member, Members, PeerQueues};
use tokio::sync::{mpsc, watch};

use super::{context::PeerContext, raft_sender};

/// Messages in the queue of one member. When it is full, Raft's further messages are dropped, and Raft sends them again.
const QUEUE_LEN: usize = 256;

/// Starts and stops senders as the membership changes, until the quorum ends. `raft_id` is this node's Raft id.
pub(crate) async fn follow_members(
    raft_id: u64,
    queues: PeerQueues,
    context: Arc<PeerContext>,
    mut members: watch::Receiver<Members>,
) {
    let own = context.hello().from.node;
    let mut introduced = context.introduced();
    let mut senders: BTreeMap<u64, Handle<()>> = BTreeMap::new();
    loop {
        let known = members.borrow_and_update().clone();
        let newer = introduced.borrow_and_update().clone().split_off(&(known.last_raft_id() + 1));
        let mut peers: BTreeMap<u64, Member> =
            known.raft_ids().filter_map(|id| Some((id, known.get(id)?.clone()))).chain(newer).collect();
        // Skip this node's own former data directories, which remain members until the voters change.
        peers.retain(|id, member| *id != raft_id && member.node != own);
        for gone in senders.keys().copied().filter(|id| !peers.contains_key(id)).collect::<Vec<_>>() {
            queues.remove(gone);
            senders.remove(&gone);
            context.liveness.removed(gone);
        }
        // Only a sender notices that a process has ended. A bootstrap server that this node reached while it joined may have none.
        context.lost(|member| !peers.values().any(|peer| peer == member));
        for (id, member) in peers {
            if senders.contains_key(&id) {
                continue;
            }
            let (queue, messages) = mpsc::channel(QUEUE_LEN);
            queues.insert(id, queue);
            let name = format!("raft messages to node {}", member.node);
            // Spawn with priority: the sender's pings show that this process is alive, and must not queue behind other work.
            let sender = task::spawn_urgent(name, raft_sender::run(id, member, messages, context.clone()));
            let replaced = senders.insert(id, sender);
            debug_assert!(replaced.is_none(), "a member must keep its connection when other members change");
        }

        norn_env::stall::inspect(|| super::invariants::check_senders(&context, raft_id, &known, &senders));

        let changed = async {
            select! {
                changed = members.changed() => changed.is_ok(),
                changed = introduced.changed() => changed.is_ok(),
            }
        };
        if !task::idle(|| "a change of the quorum's members".into(), changed).await {
            return;
        }
    }
}
