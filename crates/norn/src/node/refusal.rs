//! `norn node clear-refusal`: lets a node start again that has stored a refusal.

use std::path::PathBuf;

use norn_env::disk::Disk;

use super::NodeError;

pub(super) const HELP: &str = "\
A node stores a refusal, and does not start again, if another node shows that it
is a duplicate or has lost data. First resolve the cause as the refusal says.
Clear the refusal of a duplicate only if it is to replace the other node
permanently, and stop that one first. Records that only it has are then lost.";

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
