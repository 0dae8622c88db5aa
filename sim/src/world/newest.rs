//! The newest metadata, members of the quorum and leaders that any node knows, for faults and checks that must know the cluster as it is.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use norn_core::metadata::{Departure, Image};
use norn_env::sim::node;
use norn_env::sync::Mutex;
use norn_log::LogId;
use norn_node::observation::{DerivedObservation, Observation};
use norn_protocol::types::NodeId;
use norn_quorum::Members;
use tokio::sync::watch;

/// The last leader that has written to each log. `None` stands for the metadata log.
type Writers = BTreeMap<Option<LogId>, Writer>;

#[derive(Clone, Copy, Debug)]
struct Writer {
    /// The leader epoch, or Raft's term.
    epoch: i64,
    /// The node key in `norn_env::sim`.
    node: u64,
}

/// Clones share the state, and stay current.
#[derive(Clone, Debug, Default)]
pub struct Newest {
    image: Arc<Mutex<Arc<Image>>>,
    members: Arc<Mutex<Arc<Members>>>,
    writers: Arc<watch::Sender<Writers>>,
}

impl Newest {
    pub(super) fn observe(&self, value: &dyn Any) {
        match value.downcast_ref() {
            Some(Observation::Image(image)) if image.applied() > self.image().applied() => {
                *self.image.lock() = image.clone();
            }
            Some(Observation::ControllerElected { term, .. }) => self.note_write(None, *term as i64),
            Some(Observation::Derived(log, DerivedObservation::Appends { epoch, .. })) => {
                self.note_write(Some(log.clone()), epoch.0.into());
            }
            _ => {}
        }
        if let Some(norn_quorum::Observation::Members(members)) = value.downcast_ref()
            && members.last_raft_id() > self.members().last_raft_id()
        {
            *self.members.lock() = Arc::new(members.clone());
        }
    }

    fn note_write(&self, log: Option<LogId>, epoch: i64) {
        self.writers.send_if_modified(|writers| {
            let is_first = writers.get(&log).is_none_or(|last| last.epoch < epoch);
            if is_first {
                writers.insert(log, Writer { epoch, node: node::current() });
            }
            is_first
        });
    }

    /// Waits for the first write of a later leader to a log that `node` leads now, and returns that leader's node key. Only the
    /// log with the directory name `preferred`, or else the metadata log, counts if `node` leads it.
    pub fn successor_of(&self, node: u64, preferred: Option<&str>) -> impl Future<Output = u64> + use<> {
        let name = |log: &Option<LogId>| log.as_ref().map(|log| format!("{}-{}", log.topic, log.partition));
        let mut led = self.writers.borrow().clone();
        led.retain(|_, writer| writer.node == node);
        if led.keys().any(|log| name(log).as_deref() == preferred) {
            led.retain(|log, _| name(log).as_deref() == preferred);
        }

        let mut writers = self.writers.subscribe();
        async move {
            let successor = |writers: &Writers| {
                let later = led.iter().find(|(log, former)| writers[*log].epoch > former.epoch);
                later.map(|(log, _)| writers[log].node)
            };
            let writers = writers.wait_for(|writers| successor(writers).is_some()).await;
            successor(&writers.expect("the fault log keeps the sender")).expect("the wait has found it")
        }
    }

    /// Forgets the members, because the quorum is bootstrapped again.
    pub fn forget_members(&self) {
        *self.members.lock() = Arc::default();
    }

    pub fn image(&self) -> Arc<Image> {
        self.image.lock().clone()
    }

    pub fn members(&self) -> Arc<Members> {
        self.members.lock().clone()
    }

    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.members().voting_nodes().into_iter().map(|node| NodeId(node as i32)).collect()
    }

    /// Whether both the node's registration and its membership have ended.
    pub fn has_removed(&self, node: NodeId) -> bool {
        let is_removed = self.image().node_changes().departures.get(&node) == Some(&Departure::Removed);
        is_removed && self.members().of_node(node.0 as u64).next().is_none()
    }
}
