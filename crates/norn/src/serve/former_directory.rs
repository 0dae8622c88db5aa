//! Keeps a dedicated controller from starting empty after an upgrade. Up to version 0.6, `metadata.log.dir` had no effect, so
//! a controller without `log.dirs` has its data in the default directory.

use std::path::Path;

use norn_config::{Config, Source};

/// Fails if `metadata.log.dir` is this node's data directory and is unused, while the default directory has the node's data.
pub(super) fn check(config: &Config) -> Result<(), String> {
    let values = config.values();
    let is_derived = values.stated("log.dirs").is_some_and(|dirs| dirs.source == Source::Default);
    let (Some(stated), Some(former)) = (values.value("metadata.log.dir"), values.value("log.dir")) else {
        return Ok(());
    };
    if !is_derived || has_data(stated, config.node_id) || !has_data(former, config.node_id) {
        return Ok(());
    }
    Err(format!(
        "this controller would start without its metadata: its data is in {former}, and metadata.log.dir={stated} has none. \
         Move all files of {former}, including the hidden ones, to {stated}, or set log.dirs={former}"
    ))
}

fn has_data(dir: &str, node_id: i32) -> bool {
    let text = std::fs::read_to_string(Path::new(dir).join("meta.properties")).unwrap_or_default();
    text.lines().any(|line| line == format!("node.id={node_id}"))
}
