//! The life of one operation on a simulated disk: it is submitted, takes its time, takes effect, and completes. As on
//! a real disk, it takes effect at some instant before it completes, and does so even without a caller.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use madsim::runtime::Handle;

use super::DiskSim;
use super::faults::DiskOp;
use super::node::Node;
use super::tree::{Ino, errno};
use crate::clock::sleep_until;
use crate::sim::node;
use crate::sim::recording::{DiskEnd, Recorded};
use crate::sim::trace::Trace;

/// The process that has submitted the operation.
#[derive(Clone)]
pub(super) struct Process {
    pub(super) sim: Arc<DiskSim>,
    pub(super) node: u64,
    /// Counts the deaths of this node's processes, since the handles of a dead one are invalid.
    pub(super) incarnation: u64,
}

/// A write in flight. If the process dies, any part of it may reach the page cache.
#[derive(Clone)]
pub(super) struct Underway {
    pub(super) root: Arc<str>,
    /// The absolute path.
    pub(super) full: Arc<str>,
    pub(super) ino: Ino,
    pub(super) pos: u64,
    pub(super) bufs: Vec<Bytes>,
}

/// The effect of an operation. It gets the injected error with which the operation has to fail, if any.
pub(super) trait Effect<T>: FnOnce(&mut Node, Option<i32>) -> io::Result<T> + Send + 'static {}
impl<T, F: FnOnce(&mut Node, Option<i32>) -> io::Result<T> + Send + 'static> Effect<T> for F {}

impl Process {
    /// Performs `f` at once, without any latency. Fails if the process is dead.
    pub(super) fn with<T>(&self, f: impl FnOnce(&mut Node) -> io::Result<T>) -> io::Result<T> {
        self.sim.with(self.node, |node| {
            if node.incarnation == self.incarnation { f(node) } else { Err(errno(libc::ESTALE)) }
        })
    }

    /// Whether reads of the file at this absolute path are stalled now.
    pub(super) fn has_stalled_reads(&self, path: &str) -> bool {
        let stalled = self.with(|node| Ok(node.faults.stalled(DiskOp::Read, path, Instant::now())));
        matches!(stalled, Ok(Some(_)))
    }

    pub(super) async fn submit<T: Send + 'static>(
        &self,
        op: DiskOp,
        path: impl Into<Arc<str>>,
        underway: Option<Underway>,
        effect: impl Effect<T>,
    ) -> io::Result<T> {
        let path = path.into();
        let now = Instant::now();
        let (token, latency, early) = self.with(|node| {
            let stalled = node.faults.stalled(op, &path, now).is_some();
            let early = node.rng.chance(0.5) && !stalled;
            let token = underway.map(|write| node.begin(write));
            Ok((token, node.latency(op, now), early))
        })?;
        let due = now + latency;
        let mut submitted = Submitted {
            process: self.clone(),
            op,
            path,
            token,
            due,
            began: self.trace().now(),
            effect: Some(effect),
            result: None,
            detached: false,
            has_caller: true,
        };
        if early {
            submitted.take_effect();
        }
        submitted.due().await;
        submitted.take_effect();

        let result = submitted.result.take().unwrap_or_else(|| Err(errno(libc::EIO)));
        // `NotFound` is a normal answer, not a failure of the disk.
        let has_failed = result.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::NotFound);
        submitted.record(if has_failed { DiskEnd::Failed } else { DiskEnd::Done });
        submitted.has_caller = false;
        result
    }

    /// Returns whether the process is alive and runs the current task, so that it can finish the work of a cancelled caller.
    pub(super) fn is_running_here(&self) -> bool {
        let is_here =
            Handle::try_current().is_ok() && node::current() == self.node && self.with(|_| Ok(())).is_ok();
        // madsim's main node, which runs the simulator, never exits, and cannot be asked whether it has.
        is_here && (self.node == 0 || !Handle::current().is_exit(madsim::plugin::node()))
    }

    /// Records that a change of the disk has no caller at this instant.
    pub(super) fn note_abandoned(&self) {
        let _dead = self.with(|node| {
            node.interruptions.abandoned = Some(node.world.time().now_instant());
            Ok(())
        });
    }

    fn trace(&self) -> &Trace {
        self.sim.world.get().expect("disk handles are created through DiskSim::current").trace()
    }
}

struct Submitted<T: Send + 'static, F: Effect<T>> {
    process: Process,
    op: DiskOp,
    path: Arc<str>,
    token: Option<u64>,
    due: Instant,
    /// The virtual time of the submission.
    began: Duration,
    effect: Option<F>,
    result: Option<io::Result<T>>,
    /// Whether the operation continues without a caller.
    detached: bool,
    /// Whether somebody waits for the result.
    has_caller: bool,
}

impl<T: Send + 'static, F: Effect<T>> Submitted<T, F> {
    /// Waits until the operation completes.
    async fn due(&mut self) {
        sleep_until(self.due).await;
        while self.effect.is_some() {
            let changed = self.process.sim.stalls_changed.notified();
            let stalled =
                self.process.with(|node| Ok(node.faults.stalled(self.op, &self.path, Instant::now())));
            let Ok(Some(until)) = stalled else { return };
            crate::select! {
                () = changed => {}
                () = sleep_until(until) => {}
            }
        }
    }

    fn record(&self, ended: DiskEnd) {
        let trace = self.process.trace();
        let node = self.process.node;
        let op = self.op;
        let took = trace.now().saturating_sub(self.began);
        trace.record(|| Recorded::Disk { node, op, path: self.path.clone(), took, ended });
    }

    fn take_effect(&mut self) {
        let Some(effect) = self.effect.take() else { return };
        let mut step = None;
        let result = self.process.with(|node| {
            if let Some(token) = self.token {
                node.end(token);
            }
            let failure = node.faults.failure(self.op, &self.path);
            let result = effect(node, failure);
            if failure.is_some()
                || result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::StorageFull)
            {
                node.interruptions.failed = Some(Instant::now());
            }
            if self.detached && self.op != DiskOp::Read {
                node.interruptions.abandoned = Some(Instant::now());
            }
            step = node.step.take();
            result
        });
        if let Some(step) = step {
            crate::sim::probes::observe(&step);
        }
        self.result = Some(result);
    }
}

impl<T: Send + 'static, F: Effect<T>> Drop for Submitted<T, F> {
    /// If the caller is cancelled, the operation continues detached. If the process is dead or dying, its death has already
    /// decided the outcome of the write.
    fn drop(&mut self) {
        if self.has_caller {
            self.record(DiskEnd::Abandoned);
        }
        if self.has_caller && self.op != DiskOp::Read {
            self.process.note_abandoned();
        }

        let Some(effect) = self.effect.take() else { return };
        if self.detached || !self.process.is_running_here() {
            return;
        }

        let mut rest = Submitted {
            process: self.process.clone(),
            op: self.op,
            path: self.path.clone(),
            token: self.token,
            due: self.due,
            began: self.began,
            effect: Some(effect),
            result: None::<io::Result<T>>,
            detached: true,
            has_caller: false,
        };
        let finish = async move {
            rest.due().await;
            rest.take_effect();
        };
        madsim::task::spawn(crate::task::supervised("disk: an operation without a caller", finish));
    }
}
