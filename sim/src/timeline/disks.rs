//! Collects the disk operations for the timeline.

use std::time::Duration;

use norn_env::sim::recording::{DiskEnd, Recorded};

use super::{Tracks, us};

/// The track, from, to, the operation with its path, and how it ended; empty if it succeeded.
pub type DiskUse = (usize, u64, u64, String, &'static str);

/// All operations, by the time at which they began.
pub fn uses(recorded: &[(Duration, Recorded)], tracks: &Tracks) -> Vec<DiskUse> {
    let mut uses: Vec<DiskUse> = recorded
        .iter()
        .filter_map(|(at, event)| {
            let Recorded::Disk { node, op, path, took, ended } = event else { return None };
            let ended = match ended {
                DiskEnd::Done => "",
                DiskEnd::Failed => "failed",
                DiskEnd::Abandoned => "abandoned by its caller",
            };
            let op = format!("{op:?} {path}").to_lowercase();
            Some((tracks.for_node(*node), us(at.saturating_sub(*took)), us(*at), op, ended))
        })
        .collect();
    uses.sort_by_key(|(_, began, ..)| *began);
    uses
}
