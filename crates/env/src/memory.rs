//! The memory that this process may use.

/// The machine's memory in bytes, or the limit of the process's control group if that is lower. `None` if it is unknown, and in
/// a simulation.
pub fn limit() -> Option<u64> {
    #[cfg(madsim)]
    return None;
    #[cfg(not(madsim))]
    {
        use std::fs::read_to_string;
        let machine = read_to_string("/proc/meminfo").ok().and_then(|text| {
            let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
            total.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
        });
        let groups = read_to_string("/proc/self/cgroup").unwrap_or_default();
        let own = groups.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or("/");
        let files =
            std::path::Path::new(own).ancestors().map(|group| format!("{}/memory.max", group.display()));
        // The last is that of a container under the first version of control groups.
        let files = files.chain(["/memory/memory.limit_in_bytes".to_owned()]);
        let limits = files.filter_map(|file| read_to_string(format!("/sys/fs/cgroup{file}")).ok());
        limits.filter_map(|text| text.trim().parse().ok()).chain(machine).min()
    }
}
