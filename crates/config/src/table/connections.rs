//! The limits on client connections.

use norn_core::metadata::ConfigType::{Int, Long, String};
use norn_core::metadata::{Allowed, ConfigDef, Format};

use super::{dynamic, newly_dynamic, with_default};
use crate::connections::host_limits;

const HOST_LIMITS: Format = Format {
    expected: "a list of HOST:COUNT pairs, such as gateway:100,127.0.0.1:200",
    is_valid: |value| host_limits(value).is_some(),
};

pub(super) const CONNECTIONS: [ConfigDef; 5] = [
    with_default(
        "connections.max.idle.ms",
        Long,
        "600000",
        Allowed::Any,
        "Time after which idle connections are closed. Negative: never.",
    ),
    dynamic(with_default(
        "max.connections",
        Int,
        "2147483647",
        Allowed::AtLeast(0),
        "Maximum number of open connections of all listeners, or of one with its prefix. The default means as many as the \
         node has memory for.",
    )),
    dynamic(with_default(
        "max.connections.per.ip",
        Int,
        "2147483647",
        Allowed::AtLeast(0),
        "Maximum number of open connections from one IP address.",
    )),
    newly_dynamic(with_default(
        "max.connections.per.ip.overrides",
        String,
        "",
        Allowed::Any,
        "Exceptions to max.connections.per.ip, as HOST:COUNT pairs.",
    ))
    .format(&HOST_LIMITS),
    newly_dynamic(with_default(
        "max.connection.creation.rate",
        Int,
        "2147483647",
        Allowed::AtLeast(0),
        "New connections per second of all listeners, or of one with its prefix. Further ones wait.",
    )),
];
