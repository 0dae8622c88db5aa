//! Identifies the lifetime of a disk's page cache, which ends when the machine reboots or the volume is detached.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The id for the disk with this root. macOS has none, so each startup there counts as one after a reboot.
pub(super) fn of(root: &Path) -> Option<String> {
    let device = fs::metadata(root).ok()?.dev() as libc::dev_t;
    let in_sysfs = format!("/sys/dev/block/{}:{}", libc::major(device), libc::minor(device));
    attachment_id(Path::new(&in_sysfs))
}

/// Identifies this boot and this attachment of a device. The device's directory in sysfs gets a new inode number with each
/// attachment. Unlike a mount id, that number outlives a container. File systems without a block device have no such directory.
fn attachment_id(in_sysfs: &Path) -> Option<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let attachment = fs::metadata(in_sysfs).map(|directory| directory.ino().to_string());
    Some(boot + &attachment.unwrap_or_default())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_device_that_is_attached_again_has_another_id() {
        let sysfs = tempfile::tempdir().unwrap();
        let device = sysfs.path().join("8:0");
        assert!(attachment_id(&device).is_some());
        fs::create_dir(&device).unwrap();
        let attached = attachment_id(&device);
        assert_eq!(attachment_id(&device), attached);
        fs::rename(&device, sysfs.path().join("detached")).unwrap();
        fs::create_dir(&device).unwrap();
        assert_ne!(attachment_id(&device), attached);
    }
}
