//! The limits on copying to replicas that are not in sync.

use norn_core::metadata::ConfigType::Long;
use norn_core::metadata::{Allowed, ConfigDef};
use norn_core::throttle::{FOLLOWER_RATE, LEADER_RATE, MOVE_RATE, UNLIMITED};

use super::{dynamic, with_default};

pub(super) const RATES: [ConfigDef; 3] = [
    dynamic(with_default(
        LEADER_RATE,
        Long,
        UNLIMITED,
        Allowed::AtLeast(0),
        "Maximum bytes per second that this broker sends to replicas outside the ISR, for the partitions \
         that list it in leader.replication.throttled.replicas.",
    )),
    dynamic(with_default(
        FOLLOWER_RATE,
        Long,
        UNLIMITED,
        Allowed::AtLeast(0),
        "Maximum bytes per second that this broker receives for its replicas outside the ISR that are \
         listed in follower.replication.throttled.replicas.",
    )),
    dynamic(with_default(
        MOVE_RATE,
        Long,
        UNLIMITED,
        Allowed::AtLeast(1),
        "Maximum bytes per second that this broker sends, and receives, for reassignments that Kafka's \
         throttles do not cover. New records produced to those partitions do not count towards the limit. \
         During an automatic repair, the default is 50 MiB. Not a setting of Kafka.",
    )),
];
