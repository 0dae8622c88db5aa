//! Checks the state that startup and shutdown must leave behind.

use norn_config::Config;
use norn_log::dir::{Health, LogDir};

use super::membership::Membership;

/// Checks a node that has registered. Only a simulation calls this, since other programs may set the fields of `config` directly.
pub(super) fn check_joined(config: &Config, dirs: &[LogDir], membership: &Membership) {
    let image = membership.controller.image();
    assert!(
        dirs.first().is_some_and(|dir| dir.meta().had_metadata_log),
        "the first data directory records that it had a metadata log, so that startup can detect its loss"
    );
    for dir in dirs {
        assert_eq!(
            dir.meta().cluster_id.as_deref(),
            image.cluster_id(),
            "each data directory names its cluster"
        );
    }

    assert_eq!(
        config.overridden(std::iter::empty()),
        *config,
        "the settings in effect are those that clients are shown"
    );
    if config.derives_default_replicas() {
        let initial_voters = membership.quorum.members().borrow().first_voters();
        let replicas = usize::from(config.topics.default_replication_factor.unsigned_abs());
        assert!(
            replicas >= initial_voters.min(3),
            "a node that joins later has the same topic defaults as the initial voters"
        );
    }
}

pub(super) fn check_closed(dirs: &[LogDir]) {
    for dir in dirs {
        let is_open = *dir.health().borrow() == Health::Online;
        assert!(!is_open, "a clean shutdown closes each data directory");
    }
}
