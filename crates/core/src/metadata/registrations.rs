//! The registrations of brokers and dedicated controllers in the image (Kafka's `ClusterImage`).

use std::sync::Arc;

use imbl::OrdMap;
use norn_protocol::types::{BrokerEpoch, NodeId};

use super::apply::Applied;
use super::broker::Broker;
use super::retention_defaults::RetentionDefaults;
use super::size::{self, Resize};
use crate::acl::{Agreement, RegisteredAuthorization};

/// All registrations. Clones are cheap.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Registrations {
    by_node: OrdMap<NodeId, Arc<Broker>>,
    /// The newest epoch that any registration was given, even one that has ended since.
    last_epoch: BrokerEpoch,
    /// Derived from `by_node`. It is kept here because each request reads it.
    agreement: Arc<Agreement>,
}

impl Registrations {
    /// Creates an empty set of registrations, as at the start of a snapshot.
    pub fn after_epoch(last_epoch: BrokerEpoch) -> Registrations {
        Registrations { last_epoch, ..Registrations::default() }
    }

    pub fn by_node(&self) -> &OrdMap<NodeId, Arc<Broker>> {
        &self.by_node
    }

    pub fn last_epoch(&self) -> BrokerEpoch {
        self.last_epoch
    }

    pub fn agreement(&self) -> &Arc<Agreement> {
        &self.agreement
    }

    pub fn register(&mut self, broker: &Broker) -> Applied {
        if broker.epoch <= self.by_node.get(&broker.node).map_or(BrokerEpoch(0), |known| known.epoch) {
            return Err("the broker epoch does not increase");
        }
        self.last_epoch = self.last_epoch.max(broker.epoch);
        let before = self.by_node.insert(broker.node, Arc::new(broker.clone()));
        self.update_agreement();
        Ok(Resize { before: before.map_or(0, |before| size::broker(&before)), after: size::broker(broker) })
    }

    pub fn change(&mut self, node: NodeId, epoch: BrokerEpoch, change: impl FnOnce(&mut Broker)) -> Applied {
        let broker = self.by_node.get_mut(&node).filter(|broker| broker.epoch == epoch);
        let broker = Arc::make_mut(broker.ok_or("the broker is not registered in this epoch")?);
        let before = size::broker(broker);
        change(broker);
        Ok(Resize { before, after: size::broker(broker) })
    }

    pub fn complete(
        &mut self,
        node: NodeId,
        epoch: BrokerEpoch,
        authorization: &RegisteredAuthorization,
        retention: RetentionDefaults,
    ) -> Applied {
        let resize = self.change(node, epoch, |broker| {
            broker.authorization = Some(authorization.clone());
            broker.retention = Some(retention);
        })?;
        self.update_agreement();
        Ok(resize)
    }

    pub fn unregister(&mut self, node: NodeId) -> Applied {
        let broker = self.by_node.remove(&node).ok_or("the broker is not registered")?;
        self.update_agreement();
        Ok(Resize::removed(size::broker(&broker)))
    }

    fn update_agreement(&mut self) {
        let brokers = self.by_node.values();
        let registered = brokers.filter_map(|broker| Some((broker.node, broker.authorization.as_ref()?)));
        self.agreement = Arc::new(Agreement::new(registered));
    }
}
