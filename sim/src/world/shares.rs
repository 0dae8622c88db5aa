//! Adds to the history what no share consumer can observe: when leaders load and drop a state, and the last deliveries in lost
//! responses.

use std::collections::BTreeMap;
use std::sync::Arc;

use norn_clients::check::{Event, History, ShareEvent, SharePartition, TopicPartition};
use norn_clients::workload::{Plan, liveness};
use norn_node::observation::{Observation, ShareObservation};

use super::{BrokerHost, Newest, current_host};

/// Watches these brokers from now on, if the plan has share groups.
pub fn watch(plan: &Plan, hosts: Arc<Vec<BrokerHost>>, history: History, newest: Newest) {
    let limits: BTreeMap<_, _> =
        plan.share_groups().iter().map(|group| (group.name.clone(), group.delivery_limit)).collect();
    if limits.is_empty() {
        return;
    }
    super::observe(&hosts.clone(), move |value| {
        let Some(Observation::Share(group, topic_id, index, observation)) = value.downcast_ref() else {
            return;
        };
        // The history has been checked by then.
        if &**group == liveness::SHARE_GROUP {
            return;
        }
        let Some(broker) = current_host(&hosts).map(|host| host.index) else { return };
        let Some(topic) = newest.image().topic(*topic_id).map(|topic| topic.name.to_string()) else { return };
        let at = history.now();
        let event = match *observation {
            ShareObservation::Loaded { leader_epoch, start, .. } => {
                ShareEvent::Loaded { broker, leader_epoch: leader_epoch.0, start: start.0, at }
            }
            ShareObservation::Unloaded => ShareEvent::Unloaded { broker, at },
            ShareObservation::Acquired { first, last, delivery_count, .. }
                if limits.get(&**group) == Some(&delivery_count) =>
            {
                ShareEvent::LastDelivery { offsets: first.0..=last.0, at }
            }
            _ => return,
        };
        let tp = TopicPartition::new(&topic.into(), *index);
        history.record(Event::Share(SharePartition { group: group.clone(), tp }, event));
    });
}
