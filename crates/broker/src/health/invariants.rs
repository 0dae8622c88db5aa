//! Checks that a node's health report matches its state. Only the simulator runs this check, because there the partitions cannot
//! change during it.

use norn_core::{health::Facts, replica::Service};
use norn_node::status::{Reachability, Report};
use norn_partition::partition::PartitionTable;

pub(super) fn check_report(
    report: &Report,
    facts: &Facts<'_>,
    is_isolated: bool,
    table: &PartitionTable,
    reachability: &Reachability,
) {
    let is_ready = report.unready.is_none();
    let is_fenced = !facts.image.is_alive(facts.node);
    if !is_isolated {
        assert_ne!(is_ready, is_fenced, "a node with a quorum is ready unless it is fenced");
        assert!(
            facts.isolated.count == 0 && report.redirected.is_none(),
            "a node with a quorum rejects or redirects no client"
        );
        return;
    }

    let services = || table.iter().map(|partition| partition.view().service);
    let rejecting = services().filter(|service| *service != Service::Full).count();
    assert_eq!(facts.isolated.count, rejecting, "health counts the partitions that reject records");
    let redirects = services().any(|service| matches!(service, Service::Redirect(_)));
    assert_eq!(
        report.redirected.is_some(),
        redirects,
        "the report has redirects exactly if an isolated leader redirects clients"
    );

    let serves = !is_fenced && rejecting == 0 && reachability.has_replication();
    assert_eq!(is_ready, serves, "a node without a quorum is ready as long as it serves all its partitions");
}
