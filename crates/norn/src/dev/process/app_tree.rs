//! The processes of `--app`: the process group that its first process leads, and all descendants of that group.
//!
//! A daemon that has left both the group and its parent is not part of the tree. It runs until the test command ends.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use norn_env::clock;

use super::{system, KILL_PAUSE, KILL_TIMEOUT};

/// The columns of `/proc/net/tcp` with the two addresses and the inode of a socket.
const LOCAL_COLUMN: usize = 1;
const REMOTE_COLUMN: usize = 2;
const INODE_COLUMN: usize = 9;

#[derive(Debug, PartialEq, Eq)]
struct Process {
    pid: i32,
    parent: i32,
    group: i32,
}

/// The ids of the tree's processes.
pub fn pids(leader: i32) -> BTreeSet<i32> {
    let processes: Vec<Process> = system::all_processes().into_iter().filter_map(read_process).collect();
    tree_of(leader, &processes)
}

/// Kills the tree, and waits until its processes are gone.
pub async fn kill(leader: i32) {
    let deadline = clock::now() + KILL_TIMEOUT;
    while clock::now() < deadline {
        let mut has_killed = false;
        for pid in pids(leader) {
            has_killed |= system::send(pid, libc::SIGKILL);
        }
        if !has_killed {
            return;
        }
        clock::sleep(KILL_PAUSE).await;
    }
}

/// Whether a process of the tree has the TCP connection from `local_port` to `remote_port`.
pub fn has_connection(leader: i32, local_port: u16, remote_port: u16) -> bool {
    let mut sockets = Vec::new();
    // A JVM connects to an IPv4 address with an IPv6 socket.
    for path in ["/proc/net/tcp", "/proc/net/tcp6"] {
        let table = fs::read_to_string(path).unwrap_or_default();
        sockets.extend(table.lines().filter_map(|row| socket_name(row, local_port, remote_port)));
    }
    pids(leader).into_iter().any(|pid| has_open(pid, &sockets))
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

fn read_process(pid: i32) -> Option<Process> {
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

fn tree_of(leader: i32, processes: &[Process]) -> BTreeSet<i32> {
    let mut tree = BTreeSet::new();
    loop {
        let size = tree.len();
        for process in processes {
            if process.group == leader || tree.contains(&process.parent) {
                tree.insert(process.pid);
            }
        }
        if tree.len() == size {
            return tree;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tree_has_the_orphans_of_the_group_and_descendants_in_other_groups() {
        let stats = [
            (5, "5 (grandchild) S 21 21"),
            (10, "10 (worker) S 1 10"),
            (11, "11 (node) S 10 11"),
            (20, "20 (sh) S 10 20"),
            (21, "21 (a) S 1 1 (b) R 20 21"),
            (22, "22 (orphan) S 10 20"),
        ];
        let processes = stats.map(|(pid, stat)| parse_stat(pid, stat).unwrap());
        assert_eq!(tree_of(20, &processes), BTreeSet::from([5, 20, 21, 22]));
    }

    #[test]
    fn a_socket_is_found_by_both_of_its_ports() {
        let row = "1: 0100007F:9DCC 0100007F:2384 01 00000000:00000000 00:00000000 00000000 0 0 22375 1";
        assert_eq!(socket_name(row, 0x9DCC, 9092), Some("socket:[22375]".into()));
        assert_eq!(socket_name(row, 9092, 0x9DCC), None);
        assert_eq!(socket_name("sl local_address rem_address st", 0x9DCC, 9092), None);
    }
}
