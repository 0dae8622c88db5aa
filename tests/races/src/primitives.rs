//! Replaces `std`, `tokio`, `futures` and `norn_env` for the files under test, so that loom sees every operation on shared state.
//!
//! Atomics, the mutex and `AtomicWaker` come from loom. `Notify` and `Semaphore` are tokio's own, behind a loom mutex. Each of
//! their operations is one atomic step, before which loom can switch threads. A primitive that `sync` does not list fails to
//! compile.

pub use std::*;

pub mod memory {
    /// A hint for the cache has no effect that another thread could see.
    pub fn prefetch<T>(_value: &T) {}
}

pub mod sync {
    use std::{
        pin::Pin,
        task::{Context, Poll},
    };

    pub use loom::sync::atomic;
    pub use tokio::sync::{AcquireError, SemaphorePermit, TryAcquireError};

    /// `Wake` requires the standard `Arc`.
    pub type Arc<T> = std::sync::Arc<T>;

    pub mod mpsc {
        pub use tokio::sync::mpsc::error;
    }

    #[derive(Debug, Default)]
    pub struct Mutex<T>(loom::sync::Mutex<T>);

    impl<T> Mutex<T> {
        pub fn new(value: T) -> Self {
            Self(loom::sync::Mutex::new(value))
        }

        pub fn lock(&self) -> loom::sync::MutexGuard<'_, T> {
            self.0.lock().expect("a panic ends the check")
        }
    }

    #[derive(Debug, Default)]
    pub struct Notify {
        inner: tokio::sync::Notify,
        step: Mutex<()>,
    }

    impl Notify {
        pub fn new() -> Self {
            Self::default()
        }

        pub fn notified(&self) -> impl Future<Output = ()> {
            // The future sees each `notify_waiters` after its creation, so the creation is a step too.
            let _step = self.step.lock();
            Stepped::new(self.inner.notified(), &self.step)
        }

        pub fn notify_one(&self) {
            let _step = self.step.lock();
            self.inner.notify_one();
        }

        pub fn notify_waiters(&self) {
            let _step = self.step.lock();
            self.inner.notify_waiters();
        }
    }

    #[derive(Debug)]
    pub struct Semaphore {
        inner: tokio::sync::Semaphore,
        step: Mutex<()>,
    }

    impl Semaphore {
        pub fn new(permits: usize) -> Self {
            Self { inner: tokio::sync::Semaphore::new(permits), step: Mutex::new(()) }
        }

        pub fn acquire(&self) -> impl Future<Output = Result<SemaphorePermit<'_>, AcquireError>> {
            Stepped::new(self.inner.acquire(), &self.step)
        }

        pub fn try_acquire(&self) -> Result<SemaphorePermit<'_>, TryAcquireError> {
            let _step = self.step.lock();
            self.inner.try_acquire()
        }

        pub fn add_permits(&self, count: usize) {
            let _step = self.step.lock();
            self.inner.add_permits(count);
        }

        pub fn close(&self) {
            let _step = self.step.lock();
            self.inner.close();
        }

        pub fn is_closed(&self) -> bool {
            let _step = self.step.lock();
            self.inner.is_closed()
        }
    }

    /// Wraps a tokio future, so that each poll and the cancellation are one atomic step for loom.
    struct Stepped<'a, F> {
        /// `None` once the future has completed.
        future: Option<Pin<Box<F>>>,
        step: &'a Mutex<()>,
    }

    impl<'a, F> Stepped<'a, F> {
        fn new(future: F, step: &'a Mutex<()>) -> Self {
            Self { future: Some(Box::pin(future)), step }
        }
    }

    impl<F: Future> Future for Stepped<'_, F> {
        type Output = F::Output;

        fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
            let _step = self.step.lock();
            let poll = self.future.as_mut().expect("the future is pending").as_mut().poll(cx);
            if poll.is_ready() {
                self.future = None;
            }
            poll
        }
    }

    impl<F> Drop for Stepped<'_, F> {
        fn drop(&mut self) {
            // After loom has reported a deadlock, its locks no longer work.
            if self.future.is_some() && !std::thread::panicking() {
                let _step = self.step.lock();
                self.future = None;
            }
        }
    }
}

pub mod task {
    pub use std::task::*;

    #[derive(Debug, Default)]
    pub struct AtomicWaker(loom::future::AtomicWaker);

    impl AtomicWaker {
        pub fn new() -> Self {
            Self::default()
        }

        pub fn register(&self, waker: &Waker) {
            self.0.register_by_ref(waker);
        }

        pub fn wake(&self) {
            self.0.wake();
        }
    }
}
