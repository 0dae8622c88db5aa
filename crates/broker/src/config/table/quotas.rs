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
        "A client below its quota saves up the unused part of so many windows, and may spend it at once.",
    ),
    with_default(
        "quota.window.size.seconds",
        Int,
        "1",
        Allowed::AtLeast(1),
        "Length of a window of client quotas. It also bounds a throttled Fetch, and a pause for request_percentage.",
    ),
    with_default(
        "controller.quota.window.num",
        Int,
        "11",
        Allowed::AtLeast(1),
        "As quota.window.num, for controller_mutation_rate. The value of the active controller counts.",
    ),
    with_default(
        "controller.quota.window.size.seconds",
        Int,
        "1",
        Allowed::AtLeast(1),
        "Length of a window of controller_mutation_rate.",
    ),
];
