//! The components that serve clients. No handler sees all of them: the table in [`api`](crate::api) passes each one those it uses.

use std::sync::{Arc, atomic::AtomicBool};

use norn_config::Config;
use norn_coordinators::{
    coordinator::Coordinators,
    share::Shares,
    transactions::{ProducerIds, TxnCoordinators},
};
use norn_env::task::Shutdown;
use norn_mirror::control::Mirrors;
use norn_node::{
    budgets::Budgets,
    controller::Controller,
    effective_config::EffectiveConfig,
    metrics::Metrics,
    security::{audit::Audit, authorizer::Authorizer, quotas::Quotas, sasl::Logins, tls::NodeTls},
    status::SharedStatus,
};
use norn_partition::data_dirs::{DataDirs, DirHealth};
use norn_tier::TierAdmin;

use crate::{
    api::{
        Loggers, Replicas, TopicCreator, common::share::session::ShareSessions,
        fetch::sessions::FetchSessions,
    },
    health::Problems,
    nodes::Meter,
};

/// The components that all connections share. A handler clones the `Arc` of a component that its pending response needs.
pub(crate) struct Context {
    pub cluster_id: String,
    /// The settings that this broker was started with.
    pub config: Config,
    /// The startup settings, overridden by the dynamic settings in the metadata image.
    pub effective_config: Arc<EffectiveConfig>,

    /// Publishes the metadata image, and takes requests to change it.
    pub controller: Controller,
    pub shared_status: Arc<SharedStatus>,
    pub problems: Arc<Problems>,
    pub topic_creator: TopicCreator,
    pub replicas: Arc<Replicas>,
    pub coordinators: Arc<Coordinators>,
    pub transactions: Arc<TxnCoordinators>,
    pub shares: Arc<Shares>,
    pub fetch_sessions: Arc<FetchSessions>,
    pub share_sessions: Arc<ShareSessions>,
    pub data_dirs: Arc<DataDirs>,
    pub meter: Arc<Meter>,
    pub mirrors: Arc<Mirrors>,
    pub tier_admin: Arc<TierAdmin>,
    pub producer_ids: Arc<ProducerIds>,
    pub authorizer: Arc<Authorizer>,
    pub audit: Arc<Audit>,
    /// The log levels, or `None` if the program does not let clients change them.
    pub loggers: Option<Loggers>,
    /// The memory for requests and responses.
    pub budgets: Budgets,
    /// True once startup is done. Only a node that has waited for an upgrade accepts connections earlier.
    pub is_started: AtomicBool,

    // The remaining fields are used only by acceptors and connections.
    pub logins: Logins,
    pub quotas: Arc<Quotas>,
    pub tls: Arc<NodeTls>,
    pub metrics: Arc<Metrics>,
    /// The health of the data directory of the metadata log.
    pub metadata_dir: DirHealth,
    /// Signaled when the broker stops serving clients.
    pub stopping: Shutdown,
}
