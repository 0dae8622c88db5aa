//! Finds the task of a share-partition, and starts it for the first session that asks.

use std::{collections::BTreeMap, sync::Arc};

use norn_config::Config;
use norn_core::{
    metadata::{GroupSettings, Image},
    share::Holder,
    share_state::ShareKey,
};
use norn_env::{
    budget::Budget,
    clock::Instant,
    sync::Mutex,
    task::{self, Handle},
};
use norn_node::{
    budgets::Budgets,
    controller::Controller,
    metrics::{Metrics, ShareGauges},
    status::{Rejected, SharedStatus},
};
use norn_partition::{partition::Partition, remote::RemoteCache};
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, PartitionIndex},
};
use tokio::sync::mpsc;
use tracing::warn;

use super::{
    actor::Actor,
    context::{Led, ShareContext},
    link::{Link, LinkError},
    message::{Message, Waker},
};

/// Each session has one message in a queue at a time, and a task takes them without waiting for anything.
const QUEUE_LEN: usize = 256;

/// The share-partitions in use on one broker, if it has the memory for them.
const SHARE_PARTITIONS_MAX: u64 = 100_000;

/// The share-partitions of this broker. The tasks end when this is dropped.
pub struct Shares {
    context: Arc<ShareContext>,
    /// `group.share.max.share.sessions`
    pub session_slots: Budget,
    task_slots: Budget,
    // Never locked across an await.
    tasks: Mutex<Tasks>,
}

#[derive(Default)]
struct Tasks {
    by_key: BTreeMap<ShareKey, (mpsc::Sender<Message>, Handle<()>)>,
    /// The map length at which finished tasks are pruned next. The threshold doubles as the map grows.
    prune_at: usize,
    holders: u64,
    has_warned: bool,
}

impl Shares {
    pub fn new(
        config: &Config,
        controller: &Controller,
        shared_status: Arc<SharedStatus>,
        budgets: &Budgets,
        remote: Arc<RemoteCache>,
        metrics: &Arc<Metrics>,
    ) -> Self {
        let settings = &config.group_protocols;
        let session_slots = Budget::of_pending_work("share sessions", settings.share_sessions_max as u64);
        let tasks_max =
            budgets.share_partitions_max().map_or(SHARE_PARTITIONS_MAX, |max| max.min(SHARE_PARTITIONS_MAX));
        let task_slots = Budget::new("share-partitions", tasks_max);
        metrics.register_collector(ShareGauges {
            sessions: session_slots.clone(),
            partitions: task_slots.clone(),
        });

        let context = ShareContext {
            controller: controller.clone(),
            shared_status,
            defaults: settings.defaults,
            budgets: budgets.clone(),
            remote,
            metrics: metrics.clone(),
        };
        Shares { context: Arc::new(context), session_slots, task_slots, tasks: Mutex::default() }
    }

    pub fn settings(&self, image: &Image, group: &str) -> GroupSettings {
        self.context.defaults.of(image, group)
    }

    /// Links a session to the task of the partition, which this broker leads in `epoch`.
    pub async fn link(
        &self,
        group: &Arc<str>,
        led: (Arc<Partition>, LeaderEpoch),
        waker: Waker,
        deadline: Instant,
    ) -> Result<Link, LinkError> {
        let (partition, epoch) = led;
        let topic_id = partition.topic_id();
        let index = PartitionIndex(partition.index());
        let key = ShareKey { group: group.clone(), topic_id, partition: index };
        let (link, join) =
            self.find_or_start(Led { context: self.context.clone(), key, partition, epoch }, waker)?;
        if let Some(join) = join {
            link.send(join, deadline).await?;
        }
        Ok(link)
    }

    /// Links to a share-partition's task, which it starts if needed. Also returns the link's first message, unless a new task
    /// has got it.
    fn find_or_start(&self, led: Led, waker: Waker) -> Result<(Link, Option<Message>), LinkError> {
        let mut tasks = self.tasks.lock();
        tasks.holders += 1;
        let holder = Holder(tasks.holders);
        if let Some((queue, _)) = tasks.by_key.get(&led.key).filter(|(queue, _)| !queue.is_closed()) {
            let (link, join) = Link::new(holder, waker, queue.clone());
            return Ok((link, Some(join)));
        }

        let Some(slot) = self.task_slots.try_acquire(1) else {
            let text = format!(
                "share groups have reached this broker's limit of {} share-partitions, and get no records from further \
                 ones: add brokers or memory",
                self.task_slots.limit()
            );
            if !tasks.has_warned {
                tasks.has_warned = true;
                warn!("{text}");
            }
            self.context.shared_status.rejections.note(Rejected::SharePartition, text);
            return Err(LinkError::Failed(ErrorCode::UnknownServerError));
        };
        if tasks.by_key.len() >= tasks.prune_at {
            tasks.by_key.retain(|_, (_, task)| !task.is_finished());
            tasks.prune_at = 2 * tasks.by_key.len() + 1;
        }

        let (queue, messages) = mpsc::channel(QUEUE_LEN);
        let (link, join) = Link::new(holder, waker, queue.clone());
        // Queue the join before the task starts, because a task without members ends immediately.
        assert!(queue.try_send(join).is_ok(), "a new queue has space");
        let key = led.key.clone();
        let name = format!("share-partition {}", led.name());
        let ending = tasks.by_key.remove(&key);
        let run = async move {
            let _slot = slot;
            if let Some((_, task)) = ending {
                let _ = task::wait(|| "the end of the former task".into(), task).await;
            }
            Actor::new(led).run(messages).await;
        };
        tasks.by_key.insert(key, (queue, task::spawn(name, run)));
        Ok((link, None))
    }
}
