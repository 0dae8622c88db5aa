//! Splits `norn dev` into a supervisor and a worker, since a process cannot clean up after its own SIGKILL.

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::ExitStatus;

use libc::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTTOU};
use nix::sys::signal::Signal;
use nix::unistd::{ForkResult, Pid, fork, getpgrp, setpgid};
use norn_env::clock;

use super::interrupts::{KEYBOARD, ORPHANED};
use super::system::{self, Blocked};
use super::{KILL_PAUSE, KILL_TIMEOUT, os, shell_status};
use crate::output::{print_error, warn};

/// Runs `work` in a new process, and passes it the command's process group. Returns its status in both processes, once its
/// descendants and the directory `scratch` are gone. The caller must be the only thread.
pub fn supervise(scratch: &Path, work: impl FnOnce(i32) -> u8) -> io::Result<u8> {
    // A shell may have started children before it became this program, as for `> >(tee log)`.
    let inherited = system::children();
    let supervisor = std::process::id();
    os::adopt_orphans();
    let blocked = block_signals()?;

    // SAFETY: the process has no other thread, so the child finds no lock held.
    let forked = unsafe { fork() }?;
    let ForkResult::Parent { child: worker } = forked else {
        let command_group = group_for_command();
        become_worker(supervisor)?;
        drop(blocked);
        let status = work(command_group);
        clean_up(scratch, &[]);
        return Ok(status);
    };

    let status = forward_signals(&blocked, worker.as_raw());
    clean_up(scratch, &inherited);
    if status.code().is_none() {
        print_error(&format!("the worker process of norn dev has ended with {status}"));
    }
    // A late signal must not replace the status.
    std::mem::forget(blocked);
    Ok(shell_status(status))
}

fn block_signals() -> io::Result<Blocked> {
    // While SIGCHLD is ignored, the kernel discards the statuses of children. Without a handler, macOS discards the signal.
    system::set_empty_handler(SIGCHLD);
    let mut signals = Signal::SIGCHLD | Signal::SIGINT | Signal::SIGQUIT | Signal::SIGTERM;

    let is_under_nohup = system::set_ignored(SIGHUP, true);
    if !is_under_nohup {
        system::set_ignored(SIGHUP, false);
        signals.add(Signal::SIGHUP);
    }
    Blocked::new(signals)
}

/// The user's process group if there is a terminal to share. Otherwise the one that the worker is about to lead.
///
/// In a CI job, the user's group is often orphaned. Whenever a child of the worker ended in it, the kernel would send SIGHUP to that
/// group if it had a stopped process.
fn group_for_command() -> i32 {
    if File::open("/dev/tty").is_err() {
        return std::process::id().cast_signed();
    }
    getpgrp().as_raw()
}

/// Leaves the user's process group.
fn become_worker(supervisor: u32) -> io::Result<()> {
    setpgid(Pid::this(), Pid::this())?;
    // A terminal may otherwise stop a process that prints from outside its foreground group.
    system::set_ignored(SIGTTOU, true);
    os::adopt_orphans();
    os::signal_at_end_of(supervisor, ORPHANED)
}

/// Passes signals on to the worker until it ends.
fn forward_signals(blocked: &Blocked, worker: i32) -> ExitStatus {
    loop {
        while let Some((pid, status)) = system::reap() {
            if pid == worker {
                return status;
            }
        }

        let Some(taken) = blocked.take() else { continue };
        let forwarded = match taken.signal {
            SIGCHLD => continue,
            SIGINT | SIGQUIT if taken.is_from_terminal => KEYBOARD,
            SIGINT => SIGINT,
            _ => SIGTERM,
        };
        system::send(worker, forwarded);
    }
}

/// Processes end first, since they could create files again.
fn clean_up(scratch: &Path, spared: &[i32]) {
    let deadline = clock::now() + KILL_TIMEOUT;
    while system::kill_children(spared) && clock::now() < deadline {
        std::thread::sleep(KILL_PAUSE);
        while system::reap().is_some() {}
    }

    if let Err(error) = std::fs::remove_dir_all(scratch) {
        // The directory may never have existed, or another process may have removed it.
        if scratch.exists() {
            warn(&format!("could not remove {}: {error}", scratch.display()));
        }
    }
}
