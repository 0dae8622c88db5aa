//! What the swarm has learned from bugs that took too many seeds. Independent faults rarely meet in the order that such a bug needs,
//! so some seeds have a focus: they repeat one sequence of faults, in a world that suits it.
//!
//! A bug that no focus helps gets a new row in [`ALL`].

use norn_clients::workload::Role;
use norn_env::sim::Stream;

use self::Target::{All, First, Others, Random};
use super::schedule::{self, CALM_MS};
use super::{Tape, Timed, World};
use crate::faults::{Direction, Fault};

/// The rows of [`ALL`] are drawn in groups of this size, so that a new row changes only the seeds that get it.
const GROUP_LEN: usize = 7;
/// For each group, the probability that a seed with faults gets the row that is drawn, if its world permits that.
const FOCUSED: [f64; ALL.len().div_ceil(GROUP_LEN)] = [0.4, 0.15, 0.4, 0.15];
/// The share of its other faults that such a seed keeps. With all of them, the brokers would seldom be ready for the sequence.
const OTHERS_KEPT: f64 = 0.15;

/// The brokers that one step of a sequence strikes.
#[derive(Clone, Copy)]
enum Target {
    /// The one that is drawn for the whole sequence.
    First,
    /// A cut parts each of them from the first.
    Others,
    All,
    Random,
}

pub struct Focus {
    pub name: &'static str,
    settings: &'static [(&'static str, &'static str)],
    /// Whether clients change the metadata all the time.
    has_contenders: bool,
    /// Kinds of faults with their targets and their longest durations (ms). Each begins while the one before lasts, or soon after.
    /// A kind may be the name of a fail point: the next step then begins at the same time.
    steps: &'static [(&'static str, Target, u64)],
}

const MANY_SNAPSHOTS: (&str, &str) = ("internal.metadata.snapshot.entries", "5");
const SHORT_LAG: (&str, &str) = ("replica.lag.time.max.ms", "400");
const LEADERS_RETURN: (&str, &str) = ("leader.imbalance.check.interval.seconds", "1");
const MANY_ROLLS: (&str, &str) = ("log.roll.ms", "3000");
const PROMPT_RETENTION: (&str, &str) = ("log.retention.check.interval.ms", "1000");
const LONG_STALLS: (&str, &str) = ("log.dir.stall.timeout.ms", "5000");
const LONG_SESSIONS: (&str, &str) = ("broker.session.timeout.ms", "8500");

pub const ALL: &[Focus] = &[
    Focus {
        name: "new-disk",
        settings: &[MANY_SNAPSHOTS],
        has_contenders: false,
        steps: &[("disk-replace", Random, 6_000), ("peer-reset", All, 500), ("kill", Random, 500)],
    },
    Focus {
        name: "full-disk",
        settings: &[MANY_SNAPSHOTS],
        has_contenders: true,
        steps: &[("bit-flip", First, 100), ("disk-full", First, 5_000), ("reconfigure", First, 300)],
    },
    Focus {
        name: "uncommitted-metadata",
        settings: &[],
        has_contenders: true,
        steps: &[("write-stall", All, 3_000), ("power-loss", All, 300)],
    },
    Focus {
        name: "lagging-node",
        settings: &[MANY_SNAPSHOTS],
        has_contenders: true,
        steps: &[
            ("peer-cut", Others, 9_000),
            ("peer-slow", All, 3_000),
            ("peer-misresolved", Others, 2_000),
            ("restart", First, 100),
        ],
    },
    Focus {
        name: "changing-isr",
        settings: &[SHORT_LAG],
        has_contenders: false,
        steps: &[
            ("peer-cut", First, 1_500),
            ("peer-slow", All, 3_000),
            ("kill", Random, 500),
            ("kill", Random, 2_000),
        ],
    },
    Focus {
        name: "election-during-write",
        settings: &[SHORT_LAG, LEADERS_RETURN],
        has_contenders: false,
        steps: &[
            ("peer-slow", First, 500),
            ("log-stall", Others, 1_500),
            ("restart", First, 1_000),
            ("restart", Random, 100),
        ],
    },
    Focus {
        name: "corrupt-and-alone",
        settings: &[LEADERS_RETURN],
        has_contenders: false,
        steps: &[
            ("bit-flip", All, 100),
            ("bit-flip", First, 100),
            ("restart", First, 500),
            ("peer-cut", Others, 5_000),
            ("kill", Others, 6_000),
        ],
    },
    Focus {
        name: "expiry-while-away",
        settings: &[MANY_ROLLS, PROMPT_RETENTION],
        has_contenders: false,
        steps: &[("kill", First, 8_000)],
    },
    Focus {
        name: "unsynced-roll",
        settings: &[MANY_ROLLS],
        has_contenders: false,
        steps: &[("disk-slow", First, 4_000), ("power-loss", First, 300)],
    },
    Focus {
        name: "clients-end-with-broker",
        settings: &[],
        has_contenders: false,
        steps: &[
            ("client-crash", First, 300),
            ("client-crash", First, 300),
            ("client-crash", First, 300),
            ("restart", First, 100),
        ],
    },
    Focus {
        name: "lost-dial",
        settings: &[LONG_SESSIONS],
        has_contenders: false,
        steps: &[("peer-cut", Others, 5_000), ("peer-reset", All, 100)],
    },
    Focus {
        name: "failed-accept",
        settings: &[],
        has_contenders: false,
        steps: &[("accept-error", All, 3_000), ("client-crash", First, 300)],
    },
    Focus {
        name: "damaged-files",
        settings: &[MANY_ROLLS],
        has_contenders: false,
        steps: &[
            ("file-damage", Random, 1_500),
            ("file-damage", Random, 1_500),
            ("file-damage", Random, 1_500),
        ],
    },
    Focus {
        name: "late-requests",
        settings: &[],
        has_contenders: false,
        steps: &[
            ("forwarded request is late", All, 12_000),
            ("restart", First, 3_000),
            ("power-loss", First, 1_500),
            ("power-loss", First, 1_500),
            ("restart", First, 1_500),
        ],
    },
    Focus {
        name: "moving-leaders",
        settings: &[SHORT_LAG],
        has_contenders: false,
        steps: &[
            ("followers get no high watermark", All, 5_000),
            ("order to truncate is late", All, 5_000),
            ("leader resigns", All, 5_000),
            ("peer-slow", First, 2_000),
            ("restart", Random, 300),
            ("leader resigns", All, 2_000),
            ("disk-slow", Random, 2_000),
        ],
    },
    Focus {
        name: "unknown-isr",
        settings: &[],
        has_contenders: false,
        steps: &[
            ("AlterPartition is lost", All, 8_000),
            ("followers get no high watermark", All, 8_000),
            ("restart", First, 3_000),
            ("disk-stall", First, 1_500),
            ("kill", First, 1_000),
            ("kill", Random, 3_000),
        ],
    },
    Focus {
        name: "slow-controller",
        settings: &[],
        has_contenders: true,
        steps: &[
            ("controller is slow", All, 6_000),
            ("quorum leader steps down", All, 6_000),
            ("peer-cut", Others, 6_000),
        ],
    },
    Focus {
        name: "lost-snapshot",
        settings: &[MANY_SNAPSHOTS],
        has_contenders: true,
        steps: &[("snapshot is lost", All, 12_000), ("kill", First, 4_000)],
    },
    Focus {
        name: "stalled-coordinator",
        settings: &[LONG_STALLS],
        has_contenders: false,
        steps: &[("coordinator has a short timeout", All, 2_000), ("write-stall", All, 2_000)],
    },
    Focus {
        name: "replaced-disks",
        settings: &[("internal.metadata.snapshot.entries", "40")],
        has_contenders: false,
        steps: &[("disk-replace", Random, 6_000)],
    },
    Focus {
        name: "elected-while-writing",
        settings: &[LEADERS_RETURN, LONG_STALLS],
        has_contenders: false,
        steps: &[
            ("leader resigns", Others, 2_000),
            ("write-stall", First, 3_000),
            ("graceful-stop", First, 500),
        ],
    },
    Focus {
        name: "cancelled-start",
        settings: &[],
        has_contenders: false,
        steps: &[("kill", All, 600), ("graceful-stop", First, 1_500), ("power-loss", First, 1_500)],
    },
    Focus {
        name: "failed-sync",
        settings: &[],
        has_contenders: false,
        steps: &[
            ("disk-error", All, 1_000),
            ("kill", All, 600),
            ("disk-error", All, 2_000),
            ("kill", All, 600),
        ],
    },
    Focus {
        name: "deposed-while-writing",
        settings: &[LEADERS_RETURN, LONG_STALLS],
        has_contenders: false,
        steps: &[("peer-cut", Others, 5_000), ("log-stall", First, 8_000)],
    },
];

/// Gives some tapes a focus that their world permits.
pub fn draw(rng: &Stream, tape: &mut Tape) {
    for (group, probability) in ALL.chunks(GROUP_LEN).zip(FOCUSED) {
        let Some(focus) = group.get(rng.below(GROUP_LEN as u64) as usize) else { continue };
        if focus.suits(&tape.world) && !tape.faults.is_empty() && rng.chance(probability) {
            return focus.apply(rng, tape);
        }
    }
}

/// The focus with this name.
pub fn named(name: &str) -> Option<&'static Focus> {
    ALL.iter().find(|focus| focus.name == name)
}

impl Focus {
    /// Whether the world permits each step.
    pub fn suits(&self, world: &World) -> bool {
        self.steps.iter().all(|(kind, ..)| world.permits(kind))
    }

    pub(super) fn apply(&self, rng: &Stream, Tape { focus, world, faults, clients, .. }: &mut Tape) {
        *focus = Some(self.name.to_owned());
        world.configure(&self.settings.iter().map(|&(name, value)| (name.into(), value.into())).collect());
        if self.has_contenders && clients.clients.iter().all(|client| client.role != Role::Contender) {
            (0..3).for_each(|_| clients.add_client(rng, Role::Contender));
        }
        faults.retain(|_| rng.chance(OTHERS_KEPT));
        let (count, end) = (world.brokers.len(), world.phases.chaos_ms - CALM_MS);
        let mut at_ms = 0;
        while at_ms < end {
            let first = rng.below(count as u64) as usize;
            for (kind, target, ms_max) in self.steps {
                let (random, for_ms) = (rng.below(count as u64) as usize, rng.range(ms_max / 2..*ms_max));
                let struck = (0..count).filter(|broker| match target {
                    First => *broker == first,
                    Others => *broker != first,
                    All => true,
                    Random => *broker == random,
                });
                let fault = |broker| match (*kind, target) {
                    ("peer-cut", Others) => {
                        Fault::PeerCut { broker, other: first, cut: Direction::Both, for_ms }
                    }
                    _ => schedule::fault(kind, rng, world, clients.client_count(), (broker, for_ms)),
                };
                faults.extend(struck.map(fault).map(|fault| Timed { at_ms, fault }));
                if !schedule::is_fail_point(kind) {
                    at_ms += rng.below(*ms_max);
                }
            }
            at_ms += world.phases.scaled(rng.range(2_000..8_000));
        }
        faults.retain(|timed| timed.at_ms < end);
        faults.sort_by_key(|timed| timed.at_ms);
    }
}
