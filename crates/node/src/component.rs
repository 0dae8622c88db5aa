//! A component of the broker: a task that runs until it gets a shutdown signal, and then ends in order.

use norn_env::task::{self, Handle, Shutdown, ShutdownTrigger, Stopped};

pub struct Component<T> {
    task: Handle<T>,
    stop: ShutdownTrigger,
}

impl<T: Send + 'static> Component<T> {
    /// Creates the task's shutdown signal, and spawns the future that `run` returns.
    #[track_caller]
    pub fn spawn<F: Future<Output = T> + Send + 'static>(
        name: &'static str,
        run: impl FnOnce(Shutdown) -> F,
    ) -> Self {
        let (stop, shutdown) = task::shutdown();
        Self::new(name, stop, run(shutdown))
    }

    /// Spawns a future that ends after the signal of `stop`.
    #[track_caller]
    pub fn new(
        name: &'static str,
        stop: ShutdownTrigger,
        run: impl Future<Output = T> + Send + 'static,
    ) -> Self {
        Component { task: task::spawn(name, run), stop }
    }

    /// Waits for an unexpected end, before the shutdown signal.
    pub async fn failed(&mut self) {
        let _result = (&mut self.task).await;
    }

    /// Sends the shutdown signal and waits for the task's end.
    pub async fn end(self) -> Result<T, Stopped> {
        self.stop.signal();
        let name = self.task.name().to_owned();
        task::wait(|| format!("the end of the task \"{name}\""), self.task).await
    }
}
