//! Helpers that the commands use on top of [`norn_client`]: client settings, leader and offset lookups, and retries
//! during a broker's startup or a leader change. They work with any Kafka broker.

mod commits;
mod leaders;
pub mod offsets;
mod retry;
mod settings;

pub use commits::{Committer, committed};
pub use leaders::Leaders;
pub use norn_client::{
    ByTopic, ClientError, ClientSettingsError, Grant, Partition, addresses, assignment, by_topic, host_port,
    scram, str_bytes,
};
pub use retry::{PARTING_TIMEOUT, Retry, retrying, through_failover, until_ready, while_silent};
pub use settings::ClientSettings;

/// The connections of a command to a cluster.
pub type Client = norn_client::Client<ClientSettings>;

/// The connection of a command to one broker.
pub type Connection = norn_client::Connection<ClientSettings>;
