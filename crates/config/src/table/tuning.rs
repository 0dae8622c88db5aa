//! Kafka's dynamic settings that only tune parts which Norn lacks. Clients cannot tell that they have no effect, so they are
//! stored, and the scripts that set, verify and delete them keep working.

use norn_core::metadata::ConfigType::{Int, Long};
use norn_core::metadata::{Allowed, ConfigDef, ConfigType};
use norn_core::throttle::UNLIMITED;

use super::{newly_dynamic, with_default};

const fn tuning(
    name: &'static str,
    kind: ConfigType,
    default: &'static str,
    reason: &'static str,
) -> ConfigDef {
    newly_dynamic(with_default(name, kind, default, Allowed::AtLeast(0), "Tunes Kafka."))
        .without_effect(reason)
}

const NO_POOL: &str = "Norn has no such thread pool";
const NO_BUFFER: &str = "Norn has no such buffer";

pub(super) const TUNING: [ConfigDef; 9] = [
    tuning("group.coordinator.cached.buffer.max.bytes", Int, "1048588", NO_BUFFER),
    tuning("group.streams.assignment.interval.ms", Int, "1000", "Norn has no streams groups"),
    tuning("remote.log.index.file.cache.total.size.bytes", Long, "1073741824", "use remote.log.cache.bytes"),
    tuning("remote.log.manager.copier.thread.pool.size", Int, "10", NO_POOL),
    tuning("remote.log.manager.expiration.thread.pool.size", Int, "10", NO_POOL),
    tuning("remote.log.manager.follower.thread.pool.size", Int, "2", NO_POOL),
    tuning("remote.log.reader.threads", Int, "10", NO_POOL),
    tuning(
        "replica.alter.log.dirs.io.max.bytes.per.second",
        Long,
        UNLIMITED,
        "no replica moves between disks",
    ),
    tuning("share.coordinator.cached.buffer.max.bytes", Int, "1048588", NO_BUFFER),
];
