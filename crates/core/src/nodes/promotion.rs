//! Keeps a cluster from gaining a voter while one of its nodes would bootstrap a second cluster after losing its disk.
//!
//! A node whose settings name only itself as a voter starts at once on an empty disk. That is right for a new single node, and
//! nothing on the disk distinguishes it from the first node of a grown cluster. So its settings must change before the growth.

use norn_protocol::types::NodeId;

use super::{Roster, Usage};
use crate::controller::NodeError;
use crate::metadata::{Endpoint, Image};

/// The number of bootstrap servers that the advice lists.
const SERVERS_MAX: usize = 5;

/// Checks that the cluster may get another voter.
pub fn check_promotion(image: &Image, roster: &Roster, usage: &Usage) -> Result<(), NodeError> {
    if let Some((node, _)) = usage.0.iter().find(|(_, report)| report.bootstraps_alone) {
        return Err(bootstraps_alone(image, *node));
    }
    // With several voters, a silent one may be dead, and must not prevent its own replacement.
    match roster.voters.first() {
        Some(node) if roster.voters.len() == 1 && !usage.0.contains_key(node) => {
            Err(NodeError::NoReport { node: *node })
        }
        _ => Ok(()),
    }
}

/// Returns the error that tells the operator how to change the settings of `node`.
pub(crate) fn bootstraps_alone(image: &Image, node: NodeId) -> NodeError {
    let others = image.registrations().filter(|other| other.node != node);
    let servers: Vec<String> =
        others.filter_map(|other| other.rpc.as_ref()).take(SERVERS_MAX).map(Endpoint::address).collect();
    let own = image.broker(node).and_then(|own| own.rpc.as_ref());
    let own = own.map_or_else(|| "HOST:PORT".to_owned(), Endpoint::address);
    NodeError::BootstrapsAlone { node, own, servers: servers.join(",") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nodes::UsageReport;

    #[test]
    fn a_promotion_needs_the_report_of_a_sole_voter_and_no_node_that_bootstraps_alone() {
        let check = |voters: &[i32], reports: &[(i32, bool)]| {
            let roster = Roster { voters: voters.iter().copied().map(NodeId).collect(), ..Roster::default() };
            let mut usage = Usage::default();
            for &(node, is_alone) in reports {
                usage.0.insert(
                    NodeId(node),
                    UsageReport { bootstraps_alone: is_alone, ..UsageReport::default() },
                );
            }
            check_promotion(&Image::default(), &roster, &usage).err()
        };
        let alone = Some(bootstraps_alone(&Image::default(), NodeId(1)));
        assert_eq!(check(&[1], &[(1, false), (2, false)]), None);
        assert_eq!(check(&[1], &[(1, true), (2, false)]), alone);
        assert_eq!(check(&[2, 3], &[(1, true), (2, false)]), alone);
        assert_eq!(check(&[1], &[(2, false)]), Some(NodeError::NoReport { node: NodeId(1) }));
        assert_eq!(check(&[1, 2, 3], &[(2, false)]), None);
    }
}
