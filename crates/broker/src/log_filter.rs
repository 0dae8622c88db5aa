//! Applies the documented logger names, `norn_broker` and those below it, to all crates of the broker.
//!
//! `tracing` names a line's target after its module path, which begins with the crate. An operator who asks for
//! `norn_broker::replication` need not know which crate has that module.

/// Each logger, with the target in another crate that it also names.
const TARGETS: [(&str, &str); 9] = [
    ("norn_broker", "norn_node"),
    ("norn_broker", "norn_partition"),
    ("norn_broker", "norn_coordinators"),
    ("norn_broker::config", "norn_config"),
    ("norn_broker::security", "norn_config::security"),
    ("norn_broker::tier", "norn_tier"),
    ("norn_broker::tier::remote", "norn_partition::remote"),
    ("norn_broker::tier::objects", "norn_partition::objects"),
    ("norn_broker::mirror", "norn_mirror"),
];

/// Extends a filter such as `info,norn_broker=debug` by the same directives for the targets in the broker's other crates.
pub fn expand_log_filter(filter: &str) -> String {
    let mut directives: Vec<_> = filter.split(',').map(split_target).collect();
    // Of two directives for one target the later one counts, so those of the more specific logger come last.
    directives.sort_by_key(|(logger, _)| logger.len());

    let mut expanded = String::new();
    for (logger, rest) in directives.into_iter().filter(|(logger, _)| logger.starts_with("norn_broker")) {
        for (name, target) in TARGETS {
            if let Some(module) = logger.strip_prefix(name) {
                expanded += &format!("{target}{module}{rest},");
            } else if name.starts_with(logger) {
                expanded += &format!("{target}{rest},");
            }
        }
    }
    expanded + filter
}

/// Splits a directive before its span or its level.
fn split_target(directive: &str) -> (&str, &str) {
    directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len()))
}

#[cfg(test)]
mod tests {
    use super::expand_log_filter;

    /// The level of `target` as `tracing` finds it: the longest prefix counts, and of equal ones the last.
    fn level(filter: &str, target: &str) -> Option<String> {
        let filter = expand_log_filter(filter);
        let directives = filter.split(',').filter_map(|directive| directive.split_once('='));
        let matching = directives.filter(|(prefix, _)| target.starts_with(prefix));
        matching.max_by_key(|(prefix, _)| prefix.len()).map(|(_, level)| level.to_owned())
    }

    #[test]
    fn a_logger_names_its_module_in_any_crate() {
        let filter = "info,norn_broker::replication=debug";
        assert_eq!(level(filter, "norn_partition::replication::dialer").as_deref(), Some("debug"));
        assert_eq!(level(filter, "norn_partition::partition"), None);
        assert_eq!(level("norn_broker::tier::copier=off", "norn_tier::copier").as_deref(), Some("off"));
    }

    #[test]
    fn the_more_specific_logger_counts_in_any_order() {
        for filter in
            ["norn_broker=off,norn_broker::mirror=debug", "norn_broker::mirror=debug,norn_broker=off"]
        {
            assert_eq!(level(filter, "norn_mirror::copy").as_deref(), Some("debug"));
            assert_eq!(level(filter, "norn_tier::copier").as_deref(), Some("off"));
            assert_eq!(level(filter, "norn_log::dir"), None);
        }
    }

    #[test]
    fn a_crate_that_the_filter_names_keeps_its_level() {
        assert_eq!(level("norn_node=trace,norn_broker=off", "norn_node::peers").as_deref(), Some("trace"));
    }

    #[test]
    fn other_filters_are_unchanged() {
        assert_eq!(expand_log_filter("warn,norn_log[span]=debug"), "warn,norn_log[span]=debug");
    }
}
