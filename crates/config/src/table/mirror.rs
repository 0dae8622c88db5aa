//! The settings of mirrors. Kafka has none of them.

use norn_core::metadata::ConfigType::{Int, String};
use norn_core::metadata::{Allowed, ConfigDef};

use super::{nullable, with_default};

pub(super) const MIRRORS: [ConfigDef; 3] = [
    nullable(
        "mirror.config.dir",
        String,
        Allowed::Any,
        "Directory with a file NAME.properties for each mirror whose source needs TLS or a login. It has a Kafka client's settings, \
         with bootstrap.servers. Not a setting of Kafka.",
    ),
    with_default(
        "mirror.sync.interval.ms",
        Int,
        "5000",
        Allowed::AtLeast(100),
        "How often mirrors read the topics, settings, group offsets and ACLs of their sources. Records \
         are copied independently of this interval. Not a setting of Kafka.",
    ),
    with_default(
        "mirror.buffer.bytes",
        Int,
        "33554432",
        Allowed::AtLeast(1 << 20),
        "Memory of this broker for records that its mirrors have fetched and not yet committed. It must \
         exceed the largest batch of any source. One fetch asks for an eighth of it. Not a setting of \
         Kafka.",
    ),
];
