//! Ends the process after a panic, since a panic means a broken invariant.

use std::time::Duration;

use super::logging;

/// The timeout for writing the panic message. The write can block if nobody reads standard error.
const MESSAGE_TIMEOUT: Duration = Duration::from_millis(if cfg!(test) { 500 } else { 5000 });

/// After this call, a panic on any thread writes its message to standard error and aborts the process. The process could not
/// continue correctly.
pub fn abort_on_panic() {
    let write_message = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let _timeout = std::thread::Builder::new().spawn(|| {
            std::thread::sleep(MESSAGE_TIMEOUT);
            std::process::abort();
        });
        // The log lines before the panic explain it.
        logging::flush();
        write_message(panic);
        std::process::abort();
    }));
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::process::ExitStatusExt;
    use std::process::{Command, Stdio};
    use std::time::Duration;

    const CHILD: &str = "NORN_TEST_PANICKING_CHILD";

    /// Runs one test of this binary in a child process.
    fn child(name: &str) -> Command {
        let mut child = Command::new(std::env::current_exe().unwrap());
        let name = format!("serve::panics::tests::{name}");
        child.args(["--exact", &name, "--nocapture"]).env(CHILD, "1");
        child
    }

    #[test]
    fn a_panic_ends_the_process_even_if_nobody_reads_its_message() {
        if std::env::var_os(CHILD).is_some() {
            super::abort_on_panic();
            // More than a pipe buffers, so that all further writes block.
            std::thread::spawn(|| std::io::stderr().write_all(&[b'.'; 1 << 20]));
            std::thread::sleep(Duration::from_millis(100));
            panic!("an invariant does not hold");
        }
        let name = "a_panic_ends_the_process_even_if_nobody_reads_its_message";
        let mut child = child(name).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        assert_eq!(child.wait().unwrap().signal(), Some(6), "not SIGABRT");
    }

    #[test]
    fn a_panic_on_any_thread_ends_the_process() {
        if std::env::var_os(CHILD).is_some() {
            super::abort_on_panic();
            let _ = std::thread::spawn(|| panic!("an invariant does not hold")).join();
            return;
        }
        let child = child("a_panic_on_any_thread_ends_the_process").output().unwrap();
        assert_eq!(child.status.signal(), Some(6), "not SIGABRT: {child:?}");
        assert!(String::from_utf8_lossy(&child.stderr).contains("an invariant does not hold"), "{child:?}");
    }
}
