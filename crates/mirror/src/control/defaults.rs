//! Collects the defaults of all brokers, with which a mirror compares the settings of its source.

use std::collections::BTreeMap;

use futures::future::join_all;
use norn_core::{
    controller::{MirrorRequest, Request},
    metadata::{ConfigMap, Image},
    mirror::defaults::Defaults,
};
use norn_env::clock::{self, Instant};
use norn_protocol::types::{BrokerEpoch, NodeId, TopicId};
use tracing::warn;

use super::{
    Mirrors,
    calls::{Call, REPORT_TIMEOUT},
};

/// The cached answers of the other brokers. Each is valid until its broker registers again.
#[derive(Default)]
pub(super) struct KnownDefaults(BTreeMap<(NodeId, BrokerEpoch), ConfigMap>);

impl KnownDefaults {
    /// Asks the active brokers that have not answered yet.
    pub async fn refresh(&mut self, mirrors: &Mirrors, image: &Image) -> Defaults {
        let own = mirrors.controller.node();
        self.0.retain(|(node, epoch), _| image.broker(*node).is_some_and(|broker| broker.epoch == *epoch));

        let unknown: Vec<_> = image
            .brokers()
            .filter(|broker| broker.is_active() && broker.node != own)
            .map(|broker| (broker.node, broker.epoch))
            .filter(|registration| !self.0.contains_key(registration))
            .collect();
        let deadline = clock::now() + REPORT_TIMEOUT;
        let calls: Vec<_> = unknown
            .iter()
            .map(|(node, _)| mirrors.ask::<ConfigMap>(*node, Call::Defaults, deadline))
            .collect();
        let responses = join_all(calls).await;
        for (registration, response) in unknown.into_iter().zip(responses) {
            self.0.extend(response.map(|file| (registration, file)));
        }

        let mut files = vec![(own, for_this_broker(mirrors))];
        files.extend(self.0.iter().map(|((node, _), file)| (*node, file.clone())));
        Defaults::new(usize::from(mirrors.config.default_replication_factor.unsigned_abs()), files)
    }
}

pub(super) fn for_this_broker(mirrors: &Mirrors) -> ConfigMap {
    Defaults::excerpt(&mirrors.config.static_configs)
}

/// Lets promoted topics inherit the defaults that equal their source's. A failure leaves their values as they are, and returns a warning.
pub(super) async fn inherit(
    mirrors: &Mirrors,
    image: &Image,
    ids: &[TopicId],
    deadline: Instant,
) -> Option<String> {
    let topics = pending(image, ids);
    if topics.is_empty() {
        return None;
    }

    let defaults = KnownDefaults::default().refresh(mirrors, image).await;
    let cause = if defaults.is_complete(image) {
        let request = Request::ChangeMirrors(MirrorRequest::Inherit { topics, defaults });
        mirrors.controller.request(request, deadline).await.err()?.to_string()
    } else {
        "a broker does not answer".to_owned()
    };
    let warning = format!("the promoted topics keep the source's defaults as their own settings: {cause}");
    warn!("{warning}");
    Some(warning)
}

fn pending(image: &Image, ids: &[TopicId]) -> Vec<TopicId> {
    let promoted = ids.iter().filter_map(|id| image.topic(*id)).filter(|topic| topic.mirrored().is_none());
    promoted.filter(|topic| !topic.copied_settings().inherited.is_empty()).map(|topic| topic.id).collect()
}
