//! `norn node clear-refusal`: lets a node start again that its cluster has refused as a duplicate.

use std::path::PathBuf;

use norn_env::disk::Disk;

use super::NodeError;

pub(super) const HELP: &str = "\
A node that is refused as a clone, or for the node.id of a running node, stores
that refusal and does not start again. Clear it only if this node is to replace
the other one permanently, and stop the other one first. Records that only the
other node has are then lost.";

#[expect(clippy::disallowed_methods, reason = "Disk::open would create the directory")]
pub(super) async fn clear(dirs: Vec<PathBuf>) -> Result<String, NodeError> {
    if let Some(dir) = dirs.iter().find(|dir| !dir.join("meta.properties").is_file()) {
        return Err(NodeError::NoDataDirectory { dir: dir.clone() });
    }

    let mut output = String::new();
    for dir in dirs {
        let failed = |source| NodeError::Clear { dir: dir.clone(), source };
        let disk = Disk::open(&dir).map_err(failed)?;
        let was_refused = norn_broker::clear_refusal(&disk).await.map_err(failed)?;
        let outcome = if was_refused { "the refusal is cleared" } else { "no refusal is stored" };
        output.push_str(&format!("{}: {outcome}\n", dir.display()));
    }
    Ok(output)
}
