//! The broker defaults of this cluster that matter for a migration. They come from each broker's own file, and are not in the
//! metadata.
//!
//! The settings file of a dedicated controller is not compared, although it decides on unclean elections and
//! the default replication factor.

use norn_protocol::types::NodeId;
use serde::{Deserialize, Serialize};

use crate::acl::{MODE_SETTING, Mode};
use crate::metadata::{ConfigLayers, ConfigMap, Image, TOPIC_CONFIGS};

pub(super) const AUTHORIZER: &str = "authorizer.class.name";
pub(super) const ALLOW_EVERYONE: &str = "allow.everyone.if.no.acl.found";

static NO_CONFIGS: ConfigMap = ConfigMap::new();

/// The settings with which brokers were started.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Defaults {
    /// `default.replication.factor`
    pub(super) replicas: usize,
    files: Vec<(NodeId, ConfigMap)>,
}

impl Defaults {
    /// `files` has the [`Defaults::excerpt`] of each broker that has answered.
    pub fn new(replicas: usize, files: Vec<(NodeId, ConfigMap)>) -> Defaults {
        Defaults { replicas, files }
    }

    /// Returns the part of a broker's settings that matters for a migration. It contains no secrets.
    pub fn excerpt(file: &ConfigMap) -> ConfigMap {
        let of_topics = TOPIC_CONFIGS.defs.iter().flat_map(|def| def.synonyms).map(|synonym| synonym.name);
        let names = of_topics.chain([AUTHORIZER, ALLOW_EVERYONE, MODE_SETTING]);
        names.filter_map(|name| Some((name.to_owned(), file.get(name)?.clone()))).collect()
    }

    /// Whether each broker has answered.
    pub fn is_complete(&self, image: &Image) -> bool {
        image.brokers().all(|broker| self.files.iter().any(|(node, _)| *node == broker.node))
    }

    /// The layers of a topic with these settings, on each broker.
    pub(super) fn layers<'a>(
        &'a self,
        image: &'a Image,
        topic: &'a ConfigMap,
    ) -> impl Iterator<Item = ConfigLayers<'a>> {
        self.files.iter().map(move |(node, file)| ConfigLayers {
            topic,
            broker: image.broker_configs(*node).unwrap_or(&NO_CONFIGS),
            cluster: image.cluster_configs(),
            file,
        })
    }

    /// Whether each broker gives this value to a topic without one.
    pub(crate) fn all_give(&self, image: &Image, name: &str, value: &str) -> bool {
        self.layers(image, &NO_CONFIGS).all(|layers| has_value(&layers, name, value))
    }

    /// Returns a broker that does not enforce ACLs, if there is one.
    pub(super) fn unguarded_broker(&self, image: &Image) -> Option<NodeId> {
        let enforces = |file: &ConfigMap| match image.authorizer_mode() {
            Some(mode) => mode == Mode::Enforce,
            None => {
                file.get(AUTHORIZER).is_some_and(|class| !class.trim().is_empty())
                    && file.get(MODE_SETTING).is_none_or(|mode| Mode::of(mode) == Mode::Enforce)
            }
        };
        self.files.iter().find(|(_, file)| !enforces(file)).map(|(node, _)| *node)
    }

    /// A broker that lets everyone use the resources without an ACL.
    pub(super) fn permissive_broker(&self) -> Option<NodeId> {
        let permits = |file: &ConfigMap| {
            file.get(ALLOW_EVERYONE).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
        };
        self.files.iter().find(|(_, file)| permits(file)).map(|(node, _)| *node)
    }
}

/// Whether a topic's setting has this effective value.
pub(super) fn has_value(layers: &ConfigLayers<'_>, name: &str, value: &str) -> bool {
    let Ok(def) = TOPIC_CONFIGS.get(name) else { return false };
    layers.value(def).is_some_and(|set| def.canonical(&set.value) == def.canonical(value))
}
