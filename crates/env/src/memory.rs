//! The memory that this process may use, and hints for the processor's cache.
//!
//! `sysinfo` does not read `memory.high`, which is systemd's `MemoryHigh=`.

/// Starts to load `value` into the processor's cache. Its lines then arrive together, instead of one at each first use.
/// Does nothing on other processors than x86-64.
pub fn prefetch<T>(value: &T) {
    const LINE_BYTES: usize = 64;
    let start = std::ptr::from_ref(value).cast::<i8>();
    let misalignment = start.addr() % LINE_BYTES;
    for at in (0..misalignment + size_of::<T>()).step_by(LINE_BYTES) {
        prefetch_line(start.wrapping_sub(misalignment).wrapping_add(at));
    }
}

#[cfg(target_arch = "x86_64")]
fn prefetch_line(address: *const i8) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: each x86-64 processor has SSE, and a prefetch accepts any address.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(address) }
}

#[cfg(not(target_arch = "x86_64"))]
fn prefetch_line(_address: *const i8) {}

/// The machine's memory in bytes, or the limit of the process's control group if that is lower. `None` if it is unknown, and in
/// a simulation.
pub fn limit() -> Option<u64> {
    #[cfg(madsim)]
    return None;
    #[cfg(not(madsim))]
    control_group_limit().into_iter().chain(crate::os::memory_bytes()).min()
}

/// The lowest limit of the process's control group and its ancestors.
#[cfg(not(madsim))]
fn control_group_limit() -> Option<u64> {
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    lowest_limit(&groups, |file| std::fs::read_to_string(file).ok())
}

/// The lowest limit under both versions of control groups. `groups` is the text of `/proc/self/cgroup`. A container may have its
/// own group mounted as the root, which is an ancestor of every path.
#[cfg(not(madsim))]
fn lowest_limit(groups: &str, read: impl Fn(&str) -> Option<String>) -> Option<u64> {
    let mut v1_group = "/";
    let mut v2_group = "/";
    for line in groups.lines() {
        let fields: Vec<&str> = line.splitn(3, ':').collect();
        match fields[..] {
            ["0", "", group] => v2_group = group,
            [_, controllers, group] if controllers.split(',').any(|name| name == "memory") => {
                v1_group = group
            }
            _ => {}
        }
    }

    let hierarchies = [
        ("/sys/fs/cgroup/memory", v1_group, "memory.limit_in_bytes"),
        ("/sys/fs/cgroup", v2_group, "memory.max"),
        // Above this limit the kernel throttles the process, until it is as good as stopped.
        ("/sys/fs/cgroup", v2_group, "memory.high"),
    ];
    let mut limits = vec![];
    for (mount, own_group, file) in hierarchies {
        for group in std::path::Path::new(own_group).ancestors() {
            let text = read(&format!("{mount}{}", group.join(file).display()));
            limits.push(text.and_then(|text| text.trim().parse::<u64>().ok()));
        }
    }
    limits.into_iter().flatten().min()
}

#[cfg(test)]
#[cfg(not(madsim))]
mod tests {
    use super::*;

    fn limit_with(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        lowest_limit(groups, |path| {
            let name = path.strip_prefix("/sys/fs/cgroup/")?;
            files.iter().find(|(known, _)| *known == name).map(|(_, text)| format!("{text}\n"))
        })
    }

    #[test]
    fn the_lowest_limit_of_a_group_and_its_ancestors_counts_under_both_versions() {
        assert_eq!(limit_with("0::/\n", &[("memory.max", "max")]), None);
        assert_eq!(limit_with("0::/\n", &[("memory.max", "100")]), Some(100));
        assert_eq!(limit_with("0::/a/b\n", &[("a/b/memory.max", "max"), ("a/memory.max", "200")]), Some(200));
        assert_eq!(limit_with("0::/a\n", &[("a/memory.max", "200"), ("a/memory.high", "150")]), Some(150));

        let v1 = "5:cpu,cpuacct:/other\n4:memory:/a/b\n0::/\n";
        let root = "memory/memory.limit_in_bytes";
        assert_eq!(limit_with(v1, &[(root, "300")]), Some(300));
        let nested = [(root, "9223372036854771712"), ("memory/a/b/memory.limit_in_bytes", "400")];
        assert_eq!(limit_with(v1, &nested), Some(400));
    }
}
