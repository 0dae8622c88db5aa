//! Helpers that the commands use on top of [`norn_client`]: client settings, lookups of leaders, coordinators, offsets and sizes,
//! and retries during a broker's startup or a leader change. They work with any Kafka broker.

mod brokers;
mod commits;
mod coordinators;
mod disks;
mod leaders;
pub mod offsets;
mod retry;
mod settings;

pub use brokers::{Batch, Brokers, ByCoordinator, call_all, call_in_batches};
pub use commits::{Committer, committed, committed_by_group};
pub use coordinators::Coordinated;
pub use disks::{Directory, Disks, TopicSize};
pub use leaders::{Leaders, name_of};
pub use norn_client::{
    ByTopic, ClientError, ClientSettingsError, Grant, Partition, addresses, assignment, by_topic, host_port,
    scram, str_bytes,
};
pub use retry::{
    PARTING_TIMEOUT, Retry, retrying, through_failover, until_complete, until_ready, while_silent,
};
pub use settings::ClientSettings;

/// The connections of a command to a cluster.
pub type Client = norn_client::Client<ClientSettings>;

/// The connection of a command to one broker.
pub type Connection = norn_client::Connection<ClientSettings>;
