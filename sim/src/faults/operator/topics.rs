//! Changes a topic while clients use it: alters its settings, deletes its records, or recreates it.

use std::collections::BTreeMap;
use std::time::Duration;

use norn_clients::check::{DeclaredLoss, Event, TopicPartition};
use norn_clients::workload::TopicPlan;
use norn_env::clock;
use norn_env::sim::world;
use norn_protocol::types::{PartitionId, PartitionIndex};
use uuid::Uuid;

use super::{Operator, pause};
use crate::faults::Fault;
use crate::world::Scope;

/// How long a deletion is retried after a recovery. A cluster that does not own its object store rejects it.
const REPEATED_FOR: Duration = Duration::from_secs(30);

impl Operator {
    pub(super) fn plan_of(&self, name: &str) -> Option<TopicPlan> {
        self.plan.topics.iter().cloned().chain(self.plan.txn_topics()).find(|topic| topic.name == name)
    }

    pub(super) async fn configure(&mut self, change: &Fault) {
        let Fault::Configure { ref topic, ref name, ref value, for_ms } = *change else { return };
        self.begin(change);
        self.set(topic, name, Some(value)).await;
        self.injector.wait_ms(for_ms).await;
        self.reset(topic, name).await;
    }

    /// Restores the setting to its value in the topic's plan, if the topic exists.
    pub(super) async fn reset(&mut self, topic: &str, name: &str) {
        let planned = self.plan_of(topic).and_then(|plan| plan.configs.get(name).cloned());
        while self
            .newest
            .image()
            .topic_by_name(topic)
            .is_some_and(|topic| topic.configs.get(name) != planned.as_ref())
        {
            self.set(topic, name, planned.as_deref()).await;
            pause().await;
        }
    }

    /// Changes a setting of the topic. For the checkers, the change may take effect at any time.
    async fn set(&mut self, topic: &str, name: &str, value: Option<&str>) {
        if !name.starts_with("internal.") {
            self.history.set_setting(topic, name, value.map(str::to_owned));
        }
        self.tools().configure(topic, name, value).await;
    }

    pub(super) async fn trim(&mut self, change: &Fault) {
        let Fault::Trim { ref topic, partition, kept } = *change else { return };
        let image = self.newest.image();
        let found = image.topic_by_name(topic).and_then(|topic| topic.partitions().nth(partition as usize));
        let Some(leader) = found.and_then(|(_, state)| state.leader) else { return };
        let leader = self.injector.brokers[leader.0 as usize - 1].address();

        let tp = TopicPartition::new(&topic.as_str().into(), partition);
        let Some(end) = self.tools.end_of(leader, &tp).await else { return };
        let before = (end - kept).max(0);
        self.begin(change);
        self.history.record(Event::DeleteRecordsRequested { tp: tp.clone(), before });
        self.tools.delete_records(leader, &tp, before).await;
    }

    /// Repeats the deletions of records that are not uploaded, as the manual requires after a recovery. One replica alone may
    /// have applied such a deletion, and a recovered cluster cannot tell that from a loss.
    pub(super) async fn repeat_trims(&mut self) {
        let requested = |event: &Event| match event {
            // A deletion up to the high watermark would now delete later records too.
            Event::DeleteRecordsRequested { tp, before } if *before < i64::MAX => Some((tp.clone(), *before)),
            _ => None,
        };
        let mut trims = BTreeMap::new();
        for (tp, before) in
            self.history.with(|events| events.iter().filter_map(requested).collect::<Vec<_>>())
        {
            let highest = trims.entry(tp).or_insert(before);
            *highest = before.max(*highest);
        }
        for (tp, before) in trims {
            let _ = clock::timeout_at(clock::now() + REPEATED_FOR, self.repeat_trim(&tp, before)).await;
        }
    }

    async fn repeat_trim(&mut self, tp: &TopicPartition, mut before: i64) {
        let index = PartitionIndex(tp.partition);
        let disruptions = self.injector.fault_log().disruptions.clone();
        let mut disruption = None;
        loop {
            let image = self.newest.image();
            let Some(topic) = image.topic_by_name(&tp.topic).filter(|topic| topic.is_tiered()) else {
                return;
            };
            if topic.tier(index).is_none_or(|tier| tier.end.0 >= before) {
                return;
            }
            // Until the deletion succeeds, the leader may lack records that the store lacks too.
            let scopes = [Scope::Partition(PartitionId::new(topic.id, index))];
            disruption.get_or_insert_with(|| disruptions.plan("a deletion of records is repeated", &scopes));
            if let Some(leader) = topic.partition(index).and_then(|partition| partition.leader) {
                let leader = self.injector.brokers[leader.0 as usize - 1].address();
                if let Some(end) = self.tools.end_of(leader, tp).await {
                    before = before.min(end);
                    self.history.record(Event::DeleteRecordsRequested { tp: tp.clone(), before });
                    self.tools.delete_records(leader, tp, before).await;
                }
            }
            pause().await;
        }
    }

    pub(super) async fn recreate(&mut self, change: &Fault) {
        let Fault::Recreate { ref topic } = *change else { return };
        let newest = self.newest.clone();
        let began = world().elapsed();
        let found = || newest.image().topic_by_name(topic).map(|topic| (topic.id, topic.partition_count()));
        let Some((id, _)) = found() else { return };
        let Some(plan) = self.plan_of(topic) else { return };
        self.begin(change);
        self.history.record(Event::DeleteTopicRequested { topic: topic.as_str().into(), id: Uuid::nil() });
        while found().is_some_and(|(current, _)| current == id) {
            self.tools().delete(id.0).await;
            pause().await;
        }

        // A client may create it first, with the defaults.
        while found().is_none_or(|(_, partitions)| partitions < plan.partitions) {
            let replicas = self.plan.replication_factor;
            self.tools().create_or_grow(&plan, replicas).await;
            pause().await;
        }
        for name in plan.configs.keys() {
            self.reset(topic, name).await;
        }

        // A broker that lags serves the former topic meanwhile.
        let span = began..=world().elapsed() + Duration::from_secs(1);
        let lost = (0..plan.partitions).map(|partition| DeclaredLoss {
            topic: topic.clone(),
            partition,
            first: 0,
            span: span.clone(),
        });
        self.log(|log| log.declared_losses.extend(lost));
    }
}
