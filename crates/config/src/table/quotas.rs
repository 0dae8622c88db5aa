//! The windows of client quotas. `norn_core::quota::Windows` reads them.

use norn_core::metadata::ConfigType::Int;
use norn_core::metadata::{Allowed, ConfigDef};

use super::with_default;

pub(super) const WINDOWS: [ConfigDef; 4] = [
    with_default(
        "quota.window.num",
        Int,
        "11",
        Allowed::AtLeast(1),
        "Number of windows for which a client accumulates unused quota, which it may then use in a burst.",
    ),
    with_default(
        "quota.window.size.seconds",
        Int,
        "1",
        Allowed::AtLeast(1),
        "Length of a client quota window. It also limits a throttled Fetch, and the throttle time for request_percentage.",
    ),
    with_default(
        "controller.quota.window.num",
        Int,
        "11",
        Allowed::AtLeast(1),
        "Like quota.window.num, for controller_mutation_rate. The active controller's value applies.",
    ),
    with_default(
        "controller.quota.window.size.seconds",
        Int,
        "1",
        Allowed::AtLeast(1),
        "Length of a window of controller_mutation_rate.",
    ),
];
