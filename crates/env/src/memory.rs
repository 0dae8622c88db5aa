//! The memory that this process may use.

/// The machine's memory in bytes, or the limit of the process's control group if that is lower. `None` if it is unknown, and in
/// a simulation.
pub fn limit() -> Option<u64> {
    #[cfg(madsim)]
    return None;
    #[cfg(not(madsim))]
    control_group_limit().into_iter().chain(machine_bytes()).min()
}

#[cfg(not(madsim))]
fn machine_bytes() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let digits = total.trim().strip_suffix(" kB")?;
    let kibibytes: u64 = digits.parse().ok()?;
    kibibytes.checked_mul(1024)
}

/// The lowest limit of the process's control group and its ancestors.
#[cfg(not(madsim))]
fn control_group_limit() -> Option<u64> {
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let own = groups.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or("/");
    let files = std::path::Path::new(own).ancestors().map(|group| format!("{}/memory.max", group.display()));
    // A container has this file under the first version of control groups.
    let files = files.chain(["/memory/memory.limit_in_bytes".to_owned()]);

    let limits = files.filter_map(|file| std::fs::read_to_string(format!("/sys/fs/cgroup{file}")).ok());
    limits.filter_map(|text| text.trim().parse::<u64>().ok()).min()
}
