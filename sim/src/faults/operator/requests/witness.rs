//! Records the states through which the cluster passes during one request. The response must fit one of them.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use norn_core::group::share::DescribedShareGroup;
use norn_core::group::{self, DescribedConsumerGroup, DescribedGroup, ListedGroup, StateFilter};
use norn_core::metadata::Image;
use norn_core::txn::{self, Transaction};
use norn_env::sim::provided::provide;
use norn_env::sim::{node, world};
use norn_env::sync::Mutex;
use norn_node::observation::{CoordinatorQueried, DerivedObservation, Observation};
use norn_protocol::batch::BatchHeader;
use norn_protocol::types::{LeaderEpoch, PartitionId};
use norn_quorum::Members;

use crate::faults::FaultKind;
use crate::tape::Tape;
use crate::world::{BrokerHost, observe};

/// The states during one request.
#[derive(Default)]
pub struct Seen {
    /// The images of the broker that was asked.
    pub images: Vec<Arc<Image>>,
    /// The newest metadata images of any node. The controller based its decision on one of them.
    pub newest: Vec<Arc<Image>>,
    /// The members of the quorum, as the asked broker knows them.
    pub members: Vec<Members>,
    /// The groups at each query to the broker's coordinators, by the coordinator's partition.
    pub groups: BTreeMap<i32, Vec<Vec<Group>>>,
    /// The transactional ids in the same form.
    pub transactions: BTreeMap<i32, Vec<BTreeMap<String, Transaction>>>,
    /// The last batch of each producer in the partition that the request aims at.
    pub producers: BTreeMap<i64, LastBatch>,
}

/// A group in its coordinator's core, with the description of its type.
pub struct Group {
    pub listed: ListedGroup,
    pub classic: Option<DescribedGroup>,
    pub consumer: Option<DescribedConsumerGroup>,
    pub share: Option<DescribedShareGroup>,
}

#[derive(Clone, Copy)]
pub struct LastBatch {
    pub header: BatchHeader,
    pub offset: i64,
    pub leader_epoch: LeaderEpoch,
    pub at: Duration,
}

/// Records the states of the world's own cluster. Hosts are identified by their keys.
#[derive(Default)]
pub struct Witness {
    images: BTreeMap<u64, Arc<Image>>,
    newest: Arc<Image>,
    members: BTreeMap<u64, Members>,
    producers: BTreeMap<PartitionId, BTreeMap<i64, LastBatch>>,
    /// The host that is currently handling a request.
    requested: Option<u64>,
    seen: Seen,
    /// The partition of the coordinator whose core is shown next.
    queried: Option<i32>,
}

/// Installs a witness if the tape has the operation `requests`. Listing thousands of idle partitions would be too expensive.
pub fn watch(tape: &Tape, hosts: &[BrokerHost]) {
    if tape.clients.idle_partitions > 0
        || tape.faults.iter().all(|timed| timed.fault.kind() != FaultKind::Requests)
    {
        return;
    }
    let witness = Arc::<Mutex<Witness>>::default();
    provide(witness.clone());
    observe(hosts, move |value| witness.lock().observe(value));
}

impl Witness {
    pub fn current() -> Option<Arc<Mutex<Self>>> {
        norn_env::testing::provided::<Arc<Mutex<Self>>>().as_deref().cloned()
    }

    /// Begins to record for a request to this host.
    pub fn begin(&mut self, host: u64) {
        self.requested = Some(host);
        self.seen = Seen {
            images: vec![self.images.get(&host).cloned().unwrap_or_default()],
            newest: vec![self.newest.clone()],
            members: self.members.get(&host).cloned().into_iter().collect(),
            ..Seen::default()
        };
    }

    pub fn end(&mut self, aim: Option<PartitionId>) -> Seen {
        self.requested = None;
        self.seen.producers = aim.and_then(|id| self.producers.get(&id)).cloned().unwrap_or_default();
        std::mem::take(&mut self.seen)
    }

    fn is_requested(&self) -> bool {
        self.requested == Some(node::current())
    }

    fn observe(&mut self, value: &dyn Any) {
        if let Some(partition) = self.queried.take() {
            self.note_core(partition, value);
        } else if let Some(Observation::Image(image)) = value.downcast_ref() {
            self.note_image(image);
        } else if let Some(Observation::Derived(log, DerivedObservation::Appends { epoch, batches, .. })) =
            value.downcast_ref()
        {
            for (batch, base) in batches.iter().filter(|(batch, _)| batch.header.producer_id.is_some()) {
                let last = LastBatch {
                    header: batch.header,
                    offset: base.0,
                    leader_epoch: *epoch,
                    at: world().elapsed(),
                };
                self.producers
                    .entry(log.partition_id())
                    .or_default()
                    .insert(batch.header.producer_id.0, last);
            }
        } else if let Some(norn_quorum::Observation::Members(members)) = value.downcast_ref() {
            self.members.insert(node::current(), members.clone());
            if self.is_requested() {
                self.seen.members.push(members.clone());
            }
        } else if let Some(query) = value.downcast_ref::<CoordinatorQueried>() {
            self.queried = self.is_requested().then_some(query.partition);
        }
    }

    fn note_image(&mut self, image: &Arc<Image>) {
        self.images.insert(node::current(), image.clone());
        if self.is_requested() {
            self.seen.images.push(image.clone());
        }
        if image.applied() > self.newest.applied() {
            self.newest = image.clone();
            if self.requested.is_some() {
                self.seen.newest.push(image.clone());
            }
        }
    }

    fn note_core(&mut self, partition: i32, core: &dyn Any) {
        if let Some(core) = core.downcast_ref::<group::Coordinator>() {
            let (all, _) = core.list_groups(&StateFilter::default(), None, usize::MAX);
            let groups = all.into_iter().map(|listed| Group {
                classic: core.describe_group(&listed.group_id),
                consumer: core.describe_consumer_group(&listed.group_id).ok(),
                share: core.describe_share_group(&listed.group_id).ok(),
                listed,
            });
            self.seen.groups.entry(partition).or_default().push(groups.collect());
        } else if let Some(core) = core.downcast_ref::<txn::Coordinator>() {
            let ids = core.list(None).map(|(id, txn)| (id.to_string(), txn.clone()));
            self.seen.transactions.entry(partition).or_default().push(ids.collect());
        }
    }
}
