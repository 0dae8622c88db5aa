//! The memory for the state that a broker keeps for its clients.

use norn_core::metadata::ConfigType::Long;
use norn_core::metadata::{Allowed, ConfigDef};

use super::with_default;

pub(super) const STATE: [ConfigDef; 2] = [
    with_default(
        "coordinator.state.max.bytes",
        Long,
        "-1",
        Allowed::AtLeast(-1),
        "Maximum memory for the groups, committed offsets, transactional ids and share-partition states that this broker \
         coordinates. Then it rejects new ones, and existing ones may use an eighth more. -1 means about a sixth of the node's \
         memory. At most 30% of the memory is used, whatever the value. Not a setting of Kafka.",
    ),
    with_default(
        "producer.state.max.bytes",
        Long,
        "-1",
        Allowed::AtLeast(-1),
        "Maximum memory for the state of idempotent producers in all replicas of this broker. Then producers expire after 15 \
         idle minutes. If that is not enough, its partitions reject producers that they do not know yet. -1 means about 5% of the \
         node's memory. At most 15% of the memory is used, whatever the value. Not a setting of Kafka.",
    ),
];
