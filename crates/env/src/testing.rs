//! Runs tests of any crate on both back ends.

#[cfg(not(madsim))]
mod slot;

/// Runs `main` on the runtime of this build: tokio's with two threads, or the simulated world of seed 1. Tests for
/// both builds use this instead of `#[tokio::test]`, which has no world in a simulation.
///
/// Outside of a simulation, the test may first wait for other tests to end, so that all stay within the limit of open files.
pub fn run<T: Send + 'static, F: Future<Output = T>>(main: impl FnOnce() -> F + Send + 'static) -> T {
    #[cfg(madsim)]
    return crate::sim::simulate(1, crate::sim::Options::default(), main);
    #[cfg(not(madsim))]
    {
        let _slot = slot::Slot::take();
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(2).enable_all().build();
        runtime.expect("the system can spawn threads").block_on(main())
    }
}

/// Like [`run`], for a test that breaks the real disk from outside the process. It does nothing in a simulation, where `DiskCtl`
/// breaks disks.
pub fn run_on_real_disk<F: Future<Output = ()>>(main: impl FnOnce() -> F + Send + 'static) {
    #[cfg(not(madsim))]
    run(main);
    #[cfg(madsim)]
    drop(main);
}

/// Like [`run`], for a test with a disk that hangs, fails or is full. It does nothing outside of a simulation.
pub fn run_on_hanging_disk<F: Future<Output = ()>>(main: impl FnOnce(HangingDisk) -> F + Send + 'static) {
    #[cfg(madsim)]
    run(|| main(HangingDisk(())));
    #[cfg(not(madsim))]
    drop(main);
}

/// The value of this type that the simulator has given to the current world. `None` outside of a simulation.
pub fn provided<T: std::any::Any + Send + Sync>() -> Option<std::sync::Arc<T>> {
    #[cfg(madsim)]
    return crate::sim::provided::get();
    #[cfg(not(madsim))]
    None
}

/// Creates or replaces a file for [`files::read`](crate::files::read), in one step.
pub fn write_file(path: &std::path::Path, content: &[u8]) {
    #[cfg(madsim)]
    crate::sim::world().files.write(path, content);
    #[cfg(not(madsim))]
    {
        let temporary = path.with_extension("new");
        let written = std::fs::write(&temporary, content).and_then(|()| std::fs::rename(&temporary, path));
        written.expect("the test has a directory for the file");
    }
}

/// Removes a file of [`write_file`].
pub fn remove_file(path: &std::path::Path) {
    #[cfg(madsim)]
    crate::sim::world().files.remove(path);
    #[cfg(not(madsim))]
    std::fs::remove_file(path).expect("the test has written the file");
}

/// The disk under the running test.
pub struct HangingDisk(());

impl HangingDisk {
    /// Suspends all operations on paths with this prefix until [`HangingDisk::go_on`].
    pub fn hang(&self, prefix: &std::path::Path) {
        #[cfg(madsim)]
        {
            let until = crate::clock::now() + std::time::Duration::from_secs(86_400);
            let disk = crate::sim::disk::DiskCtl::current();
            disk.stall(crate::sim::node::current(), &prefix.display().to_string(), until);
        }
        #[cfg(not(madsim))]
        let _ = prefix;
    }

    /// Simulates a full disk at `root` until [`HangingDisk::free_space`].
    pub fn fill(&self, root: &std::path::Path) {
        #[cfg(madsim)]
        {
            let disk = crate::sim::disk::DiskCtl::current();
            let node = crate::sim::node::current();
            let root = root.display().to_string();
            disk.limit(node, &root, disk.used(node, &root));
        }
        #[cfg(not(madsim))]
        let _ = root;
    }

    /// Ends the simulated full-disk condition on all disks.
    pub fn free_space(&self) {
        #[cfg(madsim)]
        crate::sim::disk::DiskCtl::current().clear_capacity(crate::sim::node::current());
    }

    /// Fails the next sync of a file whose path contains this text, with EIO.
    pub fn fail_next_sync(&self, path: &str) {
        self.fail_next_sync_with(path, libc::EIO);
    }

    /// Like [`HangingDisk::fail_next_sync`], with ENOSPC.
    pub fn fail_next_sync_as_full(&self, path: &str) {
        self.fail_next_sync_with(path, libc::ENOSPC);
    }

    fn fail_next_sync_with(&self, path: &str, errno: i32) {
        #[cfg(madsim)]
        {
            use crate::sim::disk::{DiskCtl, DiskOp, Failure};
            let rule = Failure { op: DiskOp::Sync, path: path.into(), count: 1, errno };
            DiskCtl::current().fail(crate::sim::node::current(), rule);
        }
        #[cfg(not(madsim))]
        let _ = (path, errno);
    }

    /// Resumes all suspended operations.
    pub fn go_on(&self) {
        #[cfg(madsim)]
        crate::sim::disk::DiskCtl::current().clear_stalls(crate::sim::node::current());
    }
}
