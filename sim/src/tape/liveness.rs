//! Describes the liveness phase: a fault that lasts until the end of the run, the nodes that it affects, and when it begins.

use norn_env::sim::Stream;
use serde::{Deserialize, Serialize};
use strum::VariantArray;

use super::Tape;
use crate::faults::{Direction, DiskVerb, Operation};

/// The last phase of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Liveness {
    pub fault: LastingFault,
    /// The host from which the search for faulty nodes begins. Without one, it begins at the controller.
    #[serde(default)]
    pub broker: Option<usize>,
    /// The number of faulty nodes, if the cluster can lose that many.
    pub nodes_max: usize,
    pub onset: Onset,
    /// Whether the last round of requests waits for the deadline. Otherwise the phase ends as soon as the clients succeed.
    pub awaits_deadline: bool,
    /// Selects the data directory, the log, the connection, the probe, the patient clients and the checked partitions of the world's topics.
    pub choice: u64,
    /// Whether the phase ends with administrative requests to a faulty broker, which must not answer from outdated metadata.
    #[serde(rename = "checks_stale_answers", default)]
    pub checks_stale_responses: bool,
}

impl Liveness {
    /// A fault that begins at once on one node.
    pub fn on_one_node(fault: LastingFault, broker: Option<usize>) -> Self {
        let onset = Onset::Timed { after_ms: 0 };
        Self {
            fault,
            broker,
            nodes_max: 1,
            onset,
            awaits_deadline: false,
            choice: 0,
            checks_stale_responses: false,
        }
    }
}

/// A fault that can be permanent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum LastingFault {
    Kill,
    /// The node shuts down cleanly.
    Stop,
    PowerLoss,
    /// The node loses power, and returns at once with an empty disk, while it is still in every ISR.
    Wipe,
    /// All nodes lose power, and the healthy ones regain it after a second.
    Blackout,
    Pause,
    /// The links to all healthy nodes are cut. Clients still reach the node.
    Isolation {
        cut: Direction,
    },
    /// One connection between the node and another one delivers nothing more. Both nodes stay healthy, and neither is told.
    DroppedConnection,
    DiskStall {
        extent: Extent,
    },
    /// Only the writes hang, in one data directory.
    WriteStall,
    /// Operations of this kind fail with EIO. Without a kind, all do.
    DiskError {
        op: Option<DiskVerb>,
        is_whole_node: bool,
    },
    DiskFull {
        room_bytes: u64,
        is_whole_node: bool,
    },
    /// A sync takes up to this long, and other operations are slower in proportion.
    DiskSlow {
        sync_ms: u64,
    },
    StoreStall,
    StoreError,
}

/// How much of a node's storage hangs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Extent {
    Node,
    Directory,
    Log,
}

/// When the fault begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Onset {
    /// This long after each client has completed a round.
    Timed { after_ms: u64 },
    /// During a disk operation of the first faulty node, after `skipped` others of this kind.
    AtOperation { operation: Operation, skipped: u64 },
    /// At a probe that the first faulty node passes under the load of the phase.
    AtProbe,
}

impl LastingFault {
    /// Whether the nodes keep their replicas and votes.
    pub fn keeps_nodes(self) -> bool {
        self.is_of_store() || self == Self::DroppedConnection
    }

    /// Whether clients may send requests to a node that neither answers nor closes their connections.
    pub fn silences_nodes(self) -> bool {
        matches!(self, Self::PowerLoss | Self::Wipe | Self::Blackout | Self::Pause)
    }

    /// Whether the nodes lose only the object store.
    pub fn is_of_store(self) -> bool {
        matches!(self, Self::StoreStall | Self::StoreError)
    }

    /// The fault as a clause, without the numbers and names of a world.
    pub fn description(self) -> &'static str {
        match self {
            Self::Kill => "a node is dead",
            Self::Stop => "a node is stopped",
            Self::PowerLoss => "a node has no power",
            Self::Wipe => "a node lacks the data of a disk",
            Self::Blackout => "a node stays down after a blackout",
            Self::Pause => "a node is frozen",
            Self::Isolation { cut: Direction::Both } => "a node is isolated",
            Self::Isolation { cut: Direction::ToBroker } => "a node receives nothing from its peers",
            Self::Isolation { cut: Direction::FromBroker } => "a node sends nothing to its peers",
            Self::DroppedConnection => "a connection between two nodes is silent",
            Self::DiskStall { extent: Extent::Log } => "the files of a log hang",
            Self::DiskStall { .. } => "a disk hangs",
            Self::WriteStall => "the writes of a disk hang",
            Self::DiskError { op: Some(DiskVerb::Read), .. } => "the reads of a disk fail",
            Self::DiskError { .. } => "a disk fails",
            Self::DiskFull { .. } => "a disk is full",
            Self::DiskSlow { .. } => "a disk is very slow",
            Self::StoreStall | Self::StoreError => "a node cannot reach the object store",
        }
    }
}

/// The share of the worlds with a store whose fault is one of the store.
const OF_STORE: f64 = 0.2;
/// The share of the faults that begin at the controller, beside those that draw it as any other node.
const AT_CONTROLLER: f64 = 0.25;
/// The share of the phases that last until their deadline, which costs the CPU time of an idle cluster.
const AWAITS_DEADLINE: f64 = 0.2;
/// The share of the faults of disks after which a faulty broker's responses are checked. That takes up to 5 s of virtual time.
const STALE_RESPONSES_OF_DISKS: f64 = 0.25;
/// The free space of a full disk. The larger amounts are only below `log.dir.min.free.bytes`, or below half of it.
const ROOM_BYTES: [u64; 5] = [0, 0, 20_000, 1 << 20, 200 << 20];

impl Tape {
    /// Adds the liveness phase, unless the world can lose nothing. The rest of the tape stays as it is.
    pub(super) fn draw_liveness(&mut self) {
        let rng = Stream::detached(self.seed, "tape/liveness");
        let hosts = self.world.brokers.len();
        let has_store = self.world.store.as_ref().is_some_and(|store| !store.ends_dead);
        // A failover of thousands of partitions would cost more than the rest of the run.
        if self.clients.idle_partitions > 0 || (hosts == 1 && !has_store) {
            return;
        }

        let fault = if has_store && (hosts == 1 || rng.chance(OF_STORE)) {
            *rng.pick(&[LastingFault::StoreStall, LastingFault::StoreError])
        } else {
            draw_fault(&rng)
        };
        let broker = if rng.chance(AT_CONTROLLER) { None } else { Some(rng.below(hosts as u64) as usize) };
        let nodes_max = *rng.pick(&[1, 2, 3]);
        let onset = draw_onset(&rng);
        let choice = rng.u64();
        let awaits_deadline = rng.chance(AWAITS_DEADLINE);
        let checks_stale_responses =
            draw_stale_responses(&Stream::detached(self.seed, "tape/stale-answers"), fault);
        self.liveness = Some(Liveness {
            fault,
            broker,
            nodes_max,
            onset,
            awaits_deadline,
            choice,
            checks_stale_responses,
        });
    }
}

/// Decides whether to check the responses of a faulty broker. Only a broker that still runs, and whose metadata may lag, is worth it.
fn draw_stale_responses(rng: &Stream, fault: LastingFault) -> bool {
    match fault {
        LastingFault::Isolation { .. } => true,
        LastingFault::DiskStall { .. }
        | LastingFault::WriteStall
        | LastingFault::DiskError { .. }
        | LastingFault::DiskFull { .. }
        | LastingFault::DiskSlow { .. } => rng.chance(STALE_RESPONSES_OF_DISKS),
        _ => false,
    }
}

/// Only the experiment `failover` has shutdowns, wipes and blackouts.
fn draw_fault(rng: &Stream) -> LastingFault {
    use DiskVerb::{Meta, Read, SegmentSync, Sync, Write};

    let is_whole_node = rng.chance(0.3);
    match rng.below(110) {
        0..5 => LastingFault::Kill,
        5..10 => LastingFault::PowerLoss,
        10..16 => LastingFault::Pause,
        16..31 => LastingFault::Isolation {
            cut: *rng.pick(&[Direction::Both, Direction::ToBroker, Direction::FromBroker]),
        },
        31..37 => LastingFault::DiskStall { extent: Extent::Node },
        37..47 => LastingFault::DiskStall { extent: Extent::Directory },
        47..59 => LastingFault::DiskStall { extent: Extent::Log },
        59..65 => LastingFault::WriteStall,
        65..80 => {
            let op = *rng.pick(&[None, Some(Read), Some(Write), Some(Sync), Some(SegmentSync), Some(Meta)]);
            // The rule for the syncs of segments selects files by their suffix, in all directories.
            LastingFault::DiskError { op, is_whole_node: is_whole_node || op == Some(SegmentSync) }
        }
        80..93 => LastingFault::DiskFull { room_bytes: *rng.pick(&ROOM_BYTES), is_whole_node },
        93..100 => LastingFault::DiskSlow { sync_ms: *rng.pick(&[100, 400, 1_500]) },
        _ => LastingFault::DroppedConnection,
    }
}

fn draw_onset(rng: &Stream) -> Onset {
    match rng.below(10) {
        0..5 => Onset::Timed { after_ms: rng.below(500) },
        // The kind comes first, so that rare operations are hit as often as appends.
        5..9 => Onset::AtOperation { operation: *rng.pick(Operation::VARIANTS), skipped: rng.below(4) },
        _ => Onset::AtProbe,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn seeds_draw_each_fault_and_each_kind_of_operation() {
        let phases: Vec<_> = (0..600).filter_map(|seed| Tape::draw(seed).liveness).collect();
        let faults: BTreeSet<_> = phases.iter().map(|phase| phase.fault.description()).collect();
        assert_eq!(faults.len(), 15, "{faults:?}");
        for &kind in Operation::VARIANTS {
            let is_aimed = |phase: &Liveness| matches!(phase.onset, Onset::AtOperation { operation, .. } if operation == kind);
            assert!(phases.iter().any(is_aimed), "{kind:?}");
        }
    }

    #[test]
    fn a_tape_without_the_field_has_no_liveness_phase() {
        let tape = (1..).map(Tape::draw).find(|tape| tape.liveness.is_some()).unwrap();
        let mut json = serde_json::to_value(tape).unwrap();
        json.as_object_mut().unwrap().remove("liveness");
        assert_eq!(Tape::from_json(json, "old").unwrap().liveness, None);
    }
}
