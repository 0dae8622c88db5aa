//! The names that `--fork` accepts for several kinds of faults.

use super::World;

pub struct Focus {
    pub name: &'static str,
    kinds: &'static str,
}

const fn focus(name: &'static str, kinds: &'static str) -> Focus {
    Focus { name, kinds }
}

pub const ALL: &[Focus] = &[
    focus("new-disk", "disk-replace peer-reset kill"),
    focus("full-disk", "bit-flip disk-full reconfigure"),
    focus("uncommitted-metadata", "write-stall power-loss"),
    focus("lagging-node", "peer-cut peer-slow peer-misresolved restart"),
    focus("changing-isr", "peer-cut peer-slow kill"),
    focus("election-during-write", "peer-slow log-stall restart"),
    focus("corrupt-and-alone", "bit-flip restart peer-cut kill"),
    focus("expiry-while-away", "kill"),
    focus("unsynced-roll", "disk-slow power-loss"),
    focus("clients-end-with-broker", "client-crash restart"),
    focus("lost-dial", "peer-cut peer-reset"),
    focus("failed-accept", "accept-error client-crash"),
    focus("damaged-files", "file-damage"),
    focus("late-requests", "fail-point restart power-loss"),
    focus("moving-leaders", "fail-point peer-slow restart disk-slow"),
    focus("unknown-isr", "fail-point restart disk-stall kill"),
    focus("slow-controller", "fail-point peer-cut"),
    focus("lost-snapshot", "fail-point kill"),
    focus("stalled-coordinator", "fail-point write-stall"),
    focus("replaced-disks", "disk-replace"),
    focus("elected-while-writing", "fail-point write-stall graceful-stop"),
    focus("cancelled-start", "kill graceful-stop power-loss"),
    focus("failed-sync", "disk-error kill"),
    focus("deposed-while-writing", "peer-cut log-stall"),
];

pub fn named(name: &str) -> Option<&'static Focus> {
    ALL.iter().find(|focus| focus.name == name)
}

impl Focus {
    pub fn kinds(&self) -> impl Iterator<Item = &'static str> + use<> {
        self.kinds.split(' ')
    }

    /// Whether the world permits each of its kinds.
    pub fn suits(&self, world: &World) -> bool {
        self.kinds().all(|kind| world.permits(kind))
    }
}
