//! Explains why this process cannot write to a data directory. In a container, neither the directory's owner nor the node's user
//! is obvious.

use std::os::unix::fs::MetadataExt;
use std::path::{self, Path};

use nix::errno::Errno;
use nix::unistd::{self, AccessFlags};

/// The entries of a data directory that every startup opens, each with the required access mode.
const ENTRIES: [(&str, AccessFlags); 3] = [
    (".lock", AccessFlags::W_OK),
    ("meta.properties", AccessFlags::R_OK),
    ("__cluster_metadata", AccessFlags::W_OK),
];

/// Returns a message with the owner, this process's user and a fix, if file permissions prevent the node from using `dir`.
pub(super) fn advice(dir: &Path) -> Option<String> {
    let dir = path::absolute(dir).ok()?;
    let nearest = dir.ancestors().find(|path| path.metadata().is_ok())?;
    if unistd::access(nearest, AccessFlags::W_OK) == Err(Errno::EROFS) {
        return Some(format!(
            "{} is on a read-only file system: set log.dirs to a writable directory, such as /var/lib/norn. Under systemd, a \
             directory on another disk must be listed in ReadWritePaths= of norn.service",
            dir.display()
        ));
    }
    let mut needs = vec![(nearest.to_owned(), AccessFlags::R_OK | AccessFlags::W_OK | AccessFlags::X_OK)];
    needs.extend(ENTRIES.map(|(name, access)| (dir.join(name), access)));
    let (denied, _) = needs.into_iter().find(|(path, access)| is_denied(path, *access))?;
    let found = denied.metadata().ok()?;

    let user = unistd::getuid().as_raw();
    let remedy = if found.uid() == user {
        format!("chmod -R u+rwX {}", denied.display())
    } else if nearest == dir {
        format!("chown -R {user} {}", dir.display())
    } else if is_denied(nearest, AccessFlags::X_OK) {
        format!("chmod o+x {}", nearest.display())
    } else {
        format!("install -d -o {user} {}", dir.display())
    };
    // Kafka's images run as user 1000, so the host's directories for them belong to that user.
    let alternative = match found.uid() {
        owner if owner == 0 || owner == user => String::new(),
        owner => format!("; or run the node as that owner, in a Compose file with `user: \"{owner}\"`"),
    };
    Some(format!(
        "{} belongs to user {} and has mode {:o}, and this node runs as user {user}: run `{remedy}` as \
         root, using the host's path if the node is in a container{alternative}",
        denied.display(),
        found.uid(),
        found.mode() & 0o777
    ))
}

fn is_denied(path: &Path, access: AccessFlags) -> bool {
    matches!(unistd::access(path, access), Err(Errno::EACCES | Errno::EPERM))
}
