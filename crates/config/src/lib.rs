//! The broker's settings. `table` defines Kafka's settings and Norn's own. Files, environment variables and flags provide values
//! in layers, which are combined into the typed [`Config`]. Callers read the configuration files and the environment. Only
//! [`security`] does I/O: it reads key stores, and calls token providers.
//!
//! An unknown name is an error. A setting of Kafka 4 that Norn does not support (`unsupported`) is a warning. It is an error if
//! ignoring it would make the broker less safe than requested, or change what clients see.

mod acl;
mod cluster;
mod connections;
mod consistency;
mod describe;
mod dynamic;
mod error;
pub mod file;
mod findings;
mod group_protocols;
mod http;
mod identity;
mod internal_topics;
pub mod jaas;
mod joined;
mod listener;
mod mirror;
mod oauth;
mod peer_port;
mod posture;
mod principals;
mod quorum;
pub mod sasl;
mod scoped;
mod secret;
pub mod security;
mod source;
mod table;
mod threads;
mod tier;
mod tls;
mod typed;
mod unsupported;
mod values;
mod variables;
mod volume;

pub use self::http::HttpAccess;
pub use acl::AclSettings;
pub use connections::{Host, ListenerLimits, host_limits};
pub use describe::{Described, Overrides, describe};
pub use dynamic::effective_edits;
pub use error::{ConfigError, Warning};
pub use group_protocols::{GroupProtocols, ShareStateTopic};
pub use internal_topics::{InternalReplicas, InternalTopics};
pub use joined::check_not_joined;
pub use listener::{Endpoint, Listener, SecurityProtocol};
pub use peer_port::{PeerRules, expects_peers, peer_tls};
pub use posture::asks_for_security;
pub use quorum::Quorum;
pub use secret::{Secret, is_secret, shown_name};
pub use source::{Layer, Source, env_of_property, property_of_env};
pub use table::{BROKER_CONFIGS, setting, settings};
pub use threads::{REPLICATION_CONNECTIONS_MAX, Threads};
pub use tier::TierSettings;
pub use tls::TlsSettings;
pub use typed::{Config, Groups, Network, Offsets, Producers, QuorumTimeouts, Storage, Topics, Transactions};
pub use values::{Stated, Values};
pub use variables::{review_escapes, review_overridden, review_variables, with_image_variables};

#[cfg(test)]
mod effect_tests;
#[cfg(test)]
mod quorum_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod tls_tests;
