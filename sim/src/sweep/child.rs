//! Runs one seed in its own process, independent of this one's environment, addresses and state.

use std::collections::BTreeSet;
use std::io::Read;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use norn_env::sync::Mutex;

use super::again::Origin;
use super::interrupt;
use crate::report::{Finding, REPORT_MARK, Report, Verdict};
use crate::run::{ASK_PERSONA, seconds};
use crate::tape::Reseed;

/// The environment variable that enables a mutant.
pub const MUTANT_VAR: &str = "NORN_MUTANT";

/// The prefix of the lines in which a build with mutants names those that its run reaches.
const REACHED_MARK: &str = "reached=";

/// The real time between two checks for the deadline and for an interrupt, while a child runs.
const INTERRUPT_POLL: Duration = Duration::from_millis(50);
/// The real time between two checks of a child that has closed its pipes.
const LOOK: Duration = Duration::from_millis(2);
/// How much of the end of a child's stderr is kept, in bytes.
const TAIL_MAX: usize = 4 << 10;

/// How to run a seed.
#[derive(Clone, Debug)]
pub struct Job {
    /// The binary, possibly with mutants.
    pub exe: PathBuf,
    pub seed: u64,
    /// Whether addresses are randomised.
    pub aslr: bool,
    /// The limit on the child's real time.
    pub wall_limit: Duration,
    /// The limit on real time without progress of virtual time.
    pub stall_limit: Duration,
    /// The limit on the child's memory. An allocation beyond it ends the child.
    pub memory_bytes_max: Option<u64>,
    /// The enabled mutant, by default this process's own.
    pub mutant: Option<String>,
    /// Additional arguments of `norn-sim run`.
    pub args: Vec<String>,
    /// The hangs that occurred twice. Confirming each again would be expensive.
    pub confirmed: Arc<Mutex<BTreeSet<Hang>>>,
}

/// The mutant and the signature of a hang.
type Hang = (Option<String>, String);

impl Job {
    /// A run of `seed` by the running binary, with limits in seconds.
    pub fn own(seed: u64, wall_s: u64, stall_s: u64) -> Result<Self> {
        let unknown = |error| anyhow!("cannot determine the path of this binary: {error}");
        Ok(Self::new(std::env::current_exe().map_err(unknown)?, seed, wall_s, stall_s))
    }

    /// A job that runs the seed with the binary `exe`.
    pub fn new(exe: PathBuf, seed: u64, wall_s: u64, stall_s: u64) -> Self {
        let wall_limit = Duration::from_secs(wall_s);
        let stall_limit = Duration::from_secs(stall_s);
        let mutant = std::env::var(MUTANT_VAR).ok();
        let confirmed = Arc::default();
        Self {
            exe,
            seed,
            aslr: false,
            wall_limit,
            stall_limit,
            memory_bytes_max: None,
            mutant,
            args: vec![],
            confirmed,
        }
    }

    /// The same job for another seed.
    pub fn for_seed(&self, seed: u64) -> Self {
        Self { seed, ..self.clone() }
    }

    /// The same job with other random choices from some time on.
    pub fn reseeded(&self, reseed: Reseed) -> Self {
        self.clone().arg("--fork").arg(reseed.to_string())
    }

    /// The same job for the tape in this file, which has this seed.
    pub fn for_tape(&self, seed: u64, path: &Path) -> Self {
        self.for_seed(seed).arg("--tape").arg(path.display().to_string())
    }

    /// Adds an argument.
    pub fn arg(mut self, arg: impl Into<String>) -> Self {
        self.args.push(arg.into());
        self
    }

    /// Adds arguments.
    pub fn args(self, args: Vec<String>) -> Self {
        args.into_iter().fold(self, Self::arg)
    }

    /// The command that reproduces the result. In CI, it works in a fresh clone.
    pub fn again(&self, verdict: Verdict) -> String {
        Origin::own().command(self, verdict)
    }

    /// The command that reproduces the result with this job's binary, also in CI: for a tape or a bug that no commit has.
    pub fn again_with_binary(&self, verdict: Verdict) -> String {
        Origin::own().with_binary(self, verdict)
    }

    /// Runs the seed. A hang is confirmed by a second run with four times the limits, since a loaded machine may
    /// merely be slow. An already confirmed hang needs no second run.
    pub fn run_confirmed(&self) -> Report {
        let report = self.run();
        let hang = |report: &Report| (self.mutant.clone(), report.signature());
        if report.verdict != Verdict::Hang || self.confirmed.lock().contains(&hang(&report)) {
            return report;
        }
        let limits = (self.wall_limit * 4, self.stall_limit * 4);
        let report = Self { wall_limit: limits.0, stall_limit: limits.1, ..self.clone() }.run();
        if report.verdict == Verdict::Hang && !interrupt::requested() {
            self.confirmed.lock().insert(hang(&report));
        }
        report
    }

    /// Runs the seed, at most for the limit on real time.
    pub fn run(&self) -> Report {
        let began = Instant::now();
        let mut child = match self.command().spawn() {
            Ok(child) => child,
            Err(error) => {
                let detail = format!("cannot start {}: {error}", self.exe.display());
                return Report::bare(self.seed, Verdict::Harness, Finding::new("harness", detail));
            }
        };
        let (open, pipes) = mpsc::sync_channel(0);
        let stdout = drain(child.stdout.take(), open.clone());
        let stderr = drain(child.stderr.take(), open);
        wait_until_closed(&pipes, began + self.wall_limit);
        let (status, cpu_s) = wait(&mut child, began + self.wall_limit);
        let stdout = stdout.join().unwrap_or_default();
        let stderr = stderr.join().unwrap_or_default();
        let found = stdout.lines().rev().find_map(|line| line.strip_prefix(REPORT_MARK));
        let mut report = match (found.and_then(|json| serde_json::from_str(json).ok()), status) {
            (Some(report), Some(_)) => report,
            (_, None) => {
                let detail = format!("the process did not end within {:?} of real time", self.wall_limit);
                Report::bare(self.seed, Verdict::Hang, Finding::new("hang", detail))
            }
            (None, Some(status)) => died(self.seed, status, &stderr),
        };
        report.reached =
            stdout.lines().filter_map(|line| line.strip_prefix(REACHED_MARK)).map(str::to_owned).collect();
        report.wall_s = began.elapsed().as_secs_f64();
        // A killed child has reported no CPU time.
        report.cpu_s = cpu_s;
        report
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.exe);
        command.args(["run", "--report", "--seed", &self.seed.to_string()]);
        command.args(["--stall-limit", &self.stall_limit.as_secs().max(1).to_string()]).args(&self.args);
        command.env_clear();
        if let Some(mutant) = &self.mutant {
            command.env(MUTANT_VAR, mutant);
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());

        let aslr = self.aslr;
        let memory_bytes_max = self.memory_bytes_max;
        // SAFETY: the closure calls system calls only and allocates nothing.
        unsafe {
            command.pre_exec(move || {
                // The child dies with the sweep.
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
                if let Some(bytes) = memory_bytes_max {
                    // This fails only if a lower limit is in force.
                    libc::setrlimit(libc::RLIMIT_DATA, &libc::rlimit { rlim_cur: bytes, rlim_max: bytes });
                }
                // If the system forbids this, the report says so (`aslr`), and the seed runs nevertheless.
                let persona = libc::personality(ASK_PERSONA);
                let fixed = persona | libc::ADDR_NO_RANDOMIZE;
                let random = persona & !libc::ADDR_NO_RANDOMIZE;
                libc::personality(if aslr { random } else { fixed } as libc::c_ulong);
                Ok(())
            });
        }
        command
    }
}

/// Reads a pipe on its own thread, so that the child never blocks on a full one. Drops `open` at the end of the pipe.
fn drain(pipe: Option<impl Read + Send + 'static>, open: SyncSender<()>) -> std::thread::JoinHandle<String> {
    std::thread::spawn(move || {
        let mut bytes = vec![];
        if let Some(mut pipe) = pipe {
            // After an error, the bytes read so far are returned.
            let _ = pipe.read_to_end(&mut bytes);
        }
        drop(open);
        String::from_utf8_lossy(&bytes).into_owned()
    })
}

/// Waits until a child has closed its pipes, the deadline has passed, or the user interrupts. This needs fewer wakeups than [`wait`].
fn wait_until_closed(pipes: &Receiver<()>, deadline: Instant) {
    while Instant::now() < deadline && !interrupt::requested() {
        if pipes.recv_timeout(INTERRUPT_POLL) == Err(RecvTimeoutError::Disconnected) {
            return;
        }
    }
}

/// Waits for the child. Kills it at the deadline or on an interrupt, and then returns `None`. Also returns its CPU
/// time.
fn wait(child: &mut Child, deadline: Instant) -> (Option<ExitStatus>, f64) {
    loop {
        match reap(child, libc::WNOHANG) {
            Some((status, cpu_s)) => return (Some(status), cpu_s),
            None if Instant::now() < deadline && !interrupt::requested() => std::thread::sleep(LOOK),
            None => {
                let _ = child.kill();
                return (None, reap(child, 0).map_or(0.0, |(_, cpu_s)| cpu_s));
            }
        }
    }
}

/// The exit status and CPU time of a child that has ended.
fn reap(child: &Child, options: libc::c_int) -> Option<(ExitStatus, f64)> {
    let mut status = 0;
    let pid = child.id() as libc::pid_t;
    // SAFETY: wait4 fills what it is given; zeros are a `rusage`.
    let (reaped, usage) = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        (libc::wait4(pid, &mut status, options, &mut usage), usage)
    };
    (reaped == pid).then(|| (ExitStatus::from_raw(status), seconds(&usage)))
}

/// A report for a child that ended without one.
fn died(seed: u64, status: ExitStatus, stderr: &str) -> Report {
    let how = match status.signal() {
        Some(signal) => format!("the process was killed by signal {signal}"),
        None => format!("the process ended with {status} and no report"),
    };
    let tail = &stderr[stderr.ceil_char_boundary(stderr.len().saturating_sub(TAIL_MAX))..];
    Report::bare(seed, Verdict::Crash, Finding::new("no-panic", format!("{how}\n{tail}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cpu_time_of_a_killed_child_is_counted() {
        let mut busy =
            Command::new("sh").args(["-c", "while :; do :; done"]).spawn().expect("there is a shell");
        let (status, cpu_s) = wait(&mut busy, Instant::now() + Duration::from_millis(300));
        assert_eq!(status, None);
        assert!(cpu_s > 0.0, "{cpu_s}");
    }

    #[test]
    fn one_hang_is_confirmed_once() {
        // A container may mount its temporary directory with `noexec`.
        let own_exe = std::env::current_exe().unwrap();
        let dir = tempfile::tempdir_in(own_exe.parent().unwrap()).unwrap();
        let exe = dir.path().join("hangs");
        let runs = dir.path().join("hangs.runs");
        let hang = Report::bare(7, Verdict::Hang, Finding::new("hang", "virtual time stands still in x"));
        let json = serde_json::to_string(&hang).expect("a report is JSON");
        let script = format!("#!/bin/sh\necho run >> \"$0.runs\"\necho '{REPORT_MARK}{json}'\n");
        // If this process wrote the script, another test's fork could hold it open, and exec would fail with ETXTBSY.
        let mut write = Command::new("sh");
        write.args(["-c", r#"printf %s "$1" > "$0" && chmod +x "$0""#]).arg(&exe).arg(script);
        assert!(write.status().unwrap().success());

        let job = Job { mutant: None, ..Job::new(exe, 7, 10, 10) };
        for expected in [2, 3, 4] {
            assert_eq!(job.clone().run_confirmed().verdict, Verdict::Hang);
            let count = std::fs::read_to_string(&runs).map_or(0, |runs| runs.lines().count());
            assert_eq!(count, expected);
        }
    }
}
