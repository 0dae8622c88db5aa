//! Checks that one seed has one trace hash in all processes, since the sweep runs each seed in a new one. Within one
//! process, libraries keep static state between worlds. The seeds are cheap ones.
#![cfg(madsim)]

use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};

/// The verdict and the hash of a run, from its last line.
fn hash(args: &[&str]) -> String {
    let out = Command::new(env!("CARGO_BIN_EXE_norn-sim")).args(args).output().expect("the binary was built");
    let text = String::from_utf8_lossy(&out.stdout).into_owned();
    let line = text.lines().last().unwrap_or_default();
    let words = line.split(' ').filter(|word| word.starts_with("hash=") || word.starts_with("verdict="));
    words.collect::<Vec<_>>().join(" ")
}

#[test]
fn a_seed_has_the_same_hash_in_every_process() {
    let first = hash(&["run", "--seed", "1"]);
    assert!(first.contains("hash="), "{first}");
    assert_eq!(hash(&["run", "--seed", "1"]), first);
    assert_ne!(hash(&["run", "--seed", "33"]), first);
}

/// The trace includes each byte on the network, and so the keys and the nonces.
#[test]
fn a_seed_with_tls_has_the_same_hash_in_every_process() {
    let args = ["--seed", "4"];
    let replay = [&["replay", "--trace", "norn_broker::security::tls=info"], &args[..]].concat();
    let out =
        Command::new(env!("CARGO_BIN_EXE_norn-sim")).args(&replay).output().expect("the binary was built");
    let lines = String::from_utf8_lossy(&out.stdout);
    assert!(lines.contains("uses the certificate"), "the seed has no TLS: {lines}");
    let run = hash(&[&["run"], &args[..]].concat());
    assert!(run.contains("hash=") && run.split(' ').all(|word| lines.contains(word)), "{run}");
}

#[test]
fn a_closed_pipe_ends_a_run_silently() {
    let mut run = Command::new(env!("CARGO_BIN_EXE_norn-sim"));
    run.args(["run", "--seed", "1", "--no-faults"]).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = run.spawn().expect("the binary was built");
    drop(child.stdout.take());
    let out = child.wait_with_output().expect("it ends");
    assert_eq!(out.status.signal(), Some(libc::SIGPIPE));
    assert_eq!(String::from_utf8_lossy(&out.stderr), "");
}
