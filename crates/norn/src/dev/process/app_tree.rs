//! The processes of `--app`: the process group that its first process leads, and all descendants of that group.
//!
//! A daemon that has left both the group and its parent is not part of the tree. It runs until the test command ends.

use std::collections::BTreeSet;

use norn_env::clock;

use super::os::{self, Process};
use super::{KILL_PAUSE, KILL_TIMEOUT, system};

/// The ids of the tree's processes.
pub fn pids(leader: i32) -> BTreeSet<i32> {
    let processes: Vec<Process> = os::all_pids().into_iter().filter_map(os::process).collect();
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
    os::has_connection(&pids(leader), local_port, remote_port)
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
        let processes = [
            Process { pid: 5, parent: 21, group: 21 },
            Process { pid: 10, parent: 1, group: 10 },
            Process { pid: 11, parent: 10, group: 11 },
            Process { pid: 20, parent: 10, group: 20 },
            Process { pid: 21, parent: 20, group: 21 },
            Process { pid: 22, parent: 10, group: 20 },
        ];
        assert_eq!(tree_of(20, &processes), BTreeSet::from([5, 20, 21, 22]));
    }
}
