//! The names that `--fork` accepts for several kinds of faults.

use super::World;
use crate::faults::FaultKind::{self, *};

pub struct Focus {
    pub name: &'static str,
    pub kinds: &'static [FaultKind],
}

const fn focus(name: &'static str, kinds: &'static [FaultKind]) -> Focus {
    Focus { name, kinds }
}

pub const ALL: &[Focus] = &[
    focus("new-disk", &[DiskReplace, PeerReset, Kill]),
    focus("full-disk", &[BitFlip, DiskFull, Reconfigure]),
    focus("uncommitted-metadata", &[WriteStall, PowerLoss]),
    focus("lagging-node", &[PeerCut, PeerSlow, PeerMisresolved, Restart]),
    focus("changing-isr", &[PeerCut, PeerSlow, Kill]),
    focus("election-during-write", &[PeerSlow, LogStall, Restart]),
    focus("corrupt-and-alone", &[BitFlip, Restart, PeerCut, Kill]),
    focus("expiry-while-away", &[Kill]),
    focus("unsynced-roll", &[DiskSlow, PowerLoss]),
    focus("clients-end-with-broker", &[ClientCrash, Restart]),
    focus("lost-dial", &[PeerCut, PeerReset]),
    focus("failed-accept", &[AcceptError, ClientCrash]),
    focus("damaged-files", &[FileCorruption]),
    focus("late-requests", &[FailPoint, Restart, PowerLoss]),
    focus("moving-leaders", &[FailPoint, PeerSlow, Restart, DiskSlow]),
    focus("unknown-isr", &[FailPoint, Restart, DiskStall, Kill]),
    focus("slow-controller", &[FailPoint, PeerCut]),
    focus("lost-snapshot", &[FailPoint, Kill]),
    focus("stalled-coordinator", &[FailPoint, WriteStall]),
    focus("replaced-disks", &[DiskReplace]),
    focus("elected-while-writing", &[FailPoint, WriteStall, GracefulStop]),
    focus("cancelled-start", &[Kill, GracefulStop, PowerLoss]),
    focus("failed-sync", &[DiskError, Kill]),
    focus("deposed-while-writing", &[PeerCut, LogStall]),
];

pub fn named(name: &str) -> Option<&'static Focus> {
    ALL.iter().find(|focus| focus.name == name)
}

impl Focus {
    /// Whether the world permits each of its kinds.
    pub fn suits(&self, world: &World) -> bool {
        self.kinds.iter().all(|kind| world.permits(*kind))
    }
}
