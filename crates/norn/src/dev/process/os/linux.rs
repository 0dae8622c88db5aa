//! The back end for Linux, on `prctl` and `/proc`.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::process::parent_id;
use std::path::PathBuf;

use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal};

use super::{Process, Taken};

/// Whether [`adopt_orphans`] has an effect.
pub const CAN_ADOPT_ORPHANS: bool = true;
/// Whether a node can bind a port that another process has bound without listening.
pub const CAN_RESERVE_PORTS: bool = true;

/// The columns of `/proc/net/tcp` with the two addresses and the inode of a socket.
const LOCAL_COLUMN: usize = 1;
const REMOTE_COLUMN: usize = 2;
const INODE_COLUMN: usize = 9;

/// Makes this process the parent of each descendant that loses its own. An emulator may not offer that, which is no reason to fail.
pub fn adopt_orphans() {
    let _ = prctl::set_child_subreaper(true);
}

/// Asks for a signal at the end of `parent`, and fails if it has ended already.
pub fn signal_at_end_of(parent: u32, signal: i32) -> io::Result<()> {
    prctl::set_pdeathsig(Signal::try_from(signal)?)?;
    if parent_id() != parent {
        return Err(io::Error::from_raw_os_error(libc::ESRCH));
    }
    Ok(())
}

/// Asks the kernel to kill this process at the end of `parent`. Safe between fork and exec.
pub fn kill_at_end_of(parent: u32) -> io::Result<()> {
    signal_at_end_of(parent, libc::SIGKILL)
}

/// Waits for one of these blocked signals. Returns `None` if the wait was interrupted, as by Ctrl-Z.
pub fn take_signal(signals: &SigSet) -> Option<Taken> {
    // SAFETY: zeros are a valid `siginfo_t`.
    let mut info: libc::siginfo_t = unsafe { std::mem::zeroed() };
    // SAFETY: both pointers outlive the call.
    let signal = unsafe { libc::sigwaitinfo(signals.as_ref(), &mut info) };
    (signal > 0).then_some(Taken { signal, is_from_terminal: info.si_code == libc::SI_KERNEL })
}

pub fn all_pids() -> Vec<i32> {
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

pub fn process(pid: i32) -> Option<Process> {
    // The name of a process need not be UTF-8.
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    parse_stat(pid, &String::from_utf8_lossy(&stat))
}

/// Parses `PID (NAME) STATE PARENT GROUP ...`. The name may contain blanks and parentheses.
fn parse_stat(pid: i32, stat: &str) -> Option<Process> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_whitespace().skip(1);
    let parent = fields.next()?.parse().ok()?;
    let group = fields.next()?.parse().ok()?;
    Some(Process { pid, parent, group })
}

/// Whether one of these processes has the TCP connection from `local_port` to `remote_port`.
pub fn has_connection(pids: &BTreeSet<i32>, local_port: u16, remote_port: u16) -> bool {
    let mut sockets = Vec::new();
    // A JVM connects to an IPv4 address with an IPv6 socket.
    for path in ["/proc/net/tcp", "/proc/net/tcp6"] {
        let table = fs::read_to_string(path).unwrap_or_default();
        sockets.extend(table.lines().filter_map(|row| socket_name(row, local_port, remote_port)));
    }
    pids.iter().any(|pid| has_open(*pid, &sockets))
}

fn has_open(pid: i32, files: &[PathBuf]) -> bool {
    let Ok(descriptors) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    descriptors.flatten().any(|entry| fs::read_link(entry.path()).is_ok_and(|file| files.contains(&file)))
}

/// The name of the row's socket in `/proc/PID/fd`, if the socket has these ports.
fn socket_name(row: &str, local_port: u16, remote_port: u16) -> Option<PathBuf> {
    let columns: Vec<&str> = row.split_whitespace().collect();
    let port_in = |column: usize| u16::from_str_radix(columns.get(column)?.rsplit_once(':')?.1, 16).ok();
    if port_in(LOCAL_COLUMN)? != local_port || port_in(REMOTE_COLUMN)? != remote_port {
        return None;
    }
    Some(format!("socket:[{}]", columns.get(INODE_COLUMN)?).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_process_may_look_like_its_other_fields() {
        let parsed = parse_stat(21, "21 (a) S 1 1 (b) R 20 22");
        assert_eq!(parsed, Some(Process { pid: 21, parent: 20, group: 22 }));
    }

    #[test]
    fn a_socket_is_found_by_both_of_its_ports() {
        let row = "1: 0100007F:9DCC 0100007F:2384 01 00000000:00000000 00:00000000 00000000 0 0 22375 1";
        assert_eq!(socket_name(row, 0x9DCC, 9092), Some("socket:[22375]".into()));
        assert_eq!(socket_name(row, 9092, 0x9DCC), None);
        assert_eq!(socket_name("sl local_address rem_address st", 0x9DCC, 9092), None);
    }
}
