//! Identifies the lifetime of a disk's page cache, which ends when the machine reboots or the file system is unmounted.
//!
//! A wrong "unchanged" lets a replica that has lost records lead. A wrong "changed" only makes replicas with `flush.mode=async`
//! give way to others after a process crash. So the id comes from the longest-lived object that cannot outlive the cache:
//!
//! | file system | object | the id outlives |
//! | --- | --- | --- |
//! | ext4, XFS, F2FS | its directory in `/sys/fs` | a container |
//! | tmpfs | the boot, since an unmount leaves no files | a container |
//! | others, such as overlayfs, btrfs and NFS, from Linux 6.8 on | the mount | a process, within its mount namespace |
//! | all others | the process | nothing |

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::OnceLock;

use super::{PageCacheId, calls};
use crate::rand;

/// The drivers that have a directory in `/sys/fs` for each mounted device.
const DRIVERS: [&str; 3] = ["ext4", "xfs", "f2fs"];

/// The id for the disk with this root.
pub(super) fn of(root: &Path) -> PageCacheId {
    static PROCESS: OnceLock<String> = OnceLock::new();
    let of_process = || format!("process {:032x}", u128::from_le_bytes(rand::uuid_bytes()));
    of_file_system(root).unwrap_or_else(|| PageCacheId {
        boot: PROCESS.get_or_init(of_process).clone(),
        mount: String::new(),
    })
}

fn of_file_system(root: &Path) -> Option<PageCacheId> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let device = fs::metadata(root).ok()?.dev() as libc::dev_t;
    let device = format!("{}:{}", libc::major(device), libc::minor(device));
    let mount = if let Some(inode) = sysfs_inode(Path::new("/sys"), &device) {
        format!("sysfs {inode}")
    } else if calls::is_tmpfs(root) {
        "tmpfs".to_owned()
    } else {
        format!("mount {}", calls::unique_mount_id(root)?)
    };
    Some(PageCacheId { boot, mount })
}

/// The inode of the directory that a driver keeps in sysfs while the device is mounted. Each mount gets a new one.
fn sysfs_inode(sysfs: &Path, device: &str) -> Option<u64> {
    let target = fs::read_link(sysfs.join("dev/block").join(device)).ok()?;
    let name = target.file_name()?;
    let directory =
        DRIVERS.iter().find_map(|driver| fs::metadata(sysfs.join("fs").join(driver).join(name)).ok())?;
    Some(directory.ino())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_that_is_mounted_again_has_another_id() {
        for driver in DRIVERS {
            let sysfs = tempfile::tempdir().unwrap();
            let sysfs = sysfs.path();
            fs::create_dir_all(sysfs.join("dev/block")).unwrap();
            std::os::unix::fs::symlink("../../devices/block/sda/sda1", sysfs.join("dev/block/8:1")).unwrap();
            assert_eq!(sysfs_inode(sysfs, "8:1"), None);

            let mounted = sysfs.join("fs").join(driver).join("sda1");
            fs::create_dir_all(&mounted).unwrap();
            let first = sysfs_inode(sysfs, "8:1").unwrap();
            assert_eq!(sysfs_inode(sysfs, "8:1"), Some(first));
            fs::rename(&mounted, sysfs.join("unmounted")).unwrap();
            fs::create_dir(&mounted).unwrap();
            assert_ne!(sysfs_inode(sysfs, "8:1").unwrap(), first);
        }
    }

    #[test]
    fn an_unknown_file_system_keeps_its_id_within_the_process() {
        let unknown = Path::new("/nowhere/at/all");
        assert!(of(unknown).boot.starts_with("process "));
        assert_eq!(of(unknown).boot, of(unknown).boot);
    }
}
