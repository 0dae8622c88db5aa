//! Three `norn serve` processes on loopback, with the commands of the same binary as their clients.

#![allow(clippy::disallowed_methods, reason = "drives real processes in real time")]

use std::fs::{self, File};
use std::io::{Read, Seek, Write};
use std::net::TcpListener;
use std::ops::Range;
use std::process::{Child, Command, ExitStatus};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;

/// The limit of each wait. It is generous, since compilers may occupy all cores.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// These ports are below those of outgoing connections, which could take one before its node listens.
const PORTS: Range<u16> = 10_000..12_000;

/// Polls until `attempt` has a result.
#[track_caller]
fn wait_for<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(result) = attempt() {
            return result;
        }
        assert!(Instant::now() < deadline, "waited {TIMEOUT:?} for {what}");
        thread::sleep(POLL_INTERVAL);
    }
}

/// Ports that nobody listens on. The search begins at a port that depends on the process, so that parallel runs differ.
fn free_ports() -> impl Iterator<Item = u16> {
    let skipped = std::process::id() as usize * 16 % PORTS.len();
    let candidates = PORTS.cycle().skip(skipped).take(PORTS.len());
    candidates.filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok())
}

/// The binary, without the variables of this process: a broker would take some of them for settings.
fn norn() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_norn"));
    command.env_clear();
    command
}

fn contents(mut file: File) -> String {
    let mut text = String::new();
    file.rewind().unwrap();
    file.read_to_string(&mut text).unwrap();
    text
}

/// A child that gets SIGKILL when it is dropped, also during a panic.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only if the child has ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

struct Node {
    id: u64,
    address: String,
    process: Process,
}

/// The running nodes. Their data and logs are in `dir`, which is removed after they have ended.
struct Cluster {
    nodes: Vec<Node>,
    dir: TempDir,
}

impl Cluster {
    const IDS: [u64; 3] = [1, 2, 3];

    fn start() -> Self {
        let mut ports = free_ports();
        let mut port = || ports.next().expect("a port is free");
        let voters = Self::IDS.map(|id| format!("{id}@127.0.0.1:{}", port())).join(",");

        let mut cluster = Self { nodes: vec![], dir: tempfile::tempdir().unwrap() };
        for id in Self::IDS {
            let address = format!("127.0.0.1:{}", port());
            let data = cluster.dir.path().join(format!("data-{id}"));
            let log = File::create(cluster.dir.path().join(format!("{id}.log"))).unwrap();
            let mut serve = norn();
            serve.args(["serve", "--node-id", &id.to_string(), "--cluster", &voters]);
            serve.args(["--set", &format!("listeners=PLAINTEXT://{address}")]);
            serve.args(["--set", &format!("http.port={}", port())]);
            serve.args(["--set", &format!("log.dirs={}", data.display())]);
            // The default on a small machine is one thread, which would hide races between threads.
            serve.args(["--set", "num.network.threads=4"]);
            serve.stdout(log.try_clone().unwrap()).stderr(log);
            cluster.nodes.push(Node { id, address, process: Process(serve.spawn().unwrap()) });
        }

        wait_for("three healthy brokers", || {
            cluster.assert_running();
            let (status, output, _) = cluster.try_run("cluster health", "");
            if status.success() && output.contains("3 brokers") { Some(()) } else { None }
        });
        cluster
    }

    fn assert_running(&mut self) {
        for node in &mut self.nodes {
            assert_eq!(node.process.0.try_wait().unwrap(), None, "node {} has ended", node.id);
        }
    }

    fn kill(&mut self, id: u64) {
        let index = self.nodes.iter().position(|node| node.id == id).expect("the node runs");
        drop(self.nodes.remove(index));
    }

    /// Runs a command against the running nodes, and returns its status, output and errors.
    fn try_run(&self, command: &str, input: &str) -> (ExitStatus, String, String) {
        // Unlike a pipe, a file never blocks either side.
        let [mut stdin, stdout, stderr] = [(); 3].map(|()| tempfile::tempfile().unwrap());
        stdin.write_all(input.as_bytes()).unwrap();
        stdin.rewind().unwrap();

        let bootstrap = self.nodes.iter().map(|node| node.address.as_str()).collect::<Vec<_>>().join(",");
        let mut client = norn();
        client.args(command.split(' ')).args(["--bootstrap-server", &bootstrap]);
        client.stdin(stdin).stdout(stdout.try_clone().unwrap()).stderr(stderr.try_clone().unwrap());
        let mut process = Process(client.spawn().unwrap());
        let status = wait_for(&format!("`norn {command}`"), || process.0.try_wait().unwrap());
        (status, contents(stdout), contents(stderr))
    }

    /// The output of a command that must succeed.
    #[track_caller]
    fn run(&self, command: &str, input: &str) -> String {
        let (status, output, errors) = self.try_run(command, input);
        assert!(status.success(), "`norn {command}` ended with {status}: {errors}");
        output
    }

    /// The leader of the topic's first partition, once a broker knows one.
    fn leader(&self, topic: &str) -> u64 {
        wait_for("a leader", || {
            let (_, output, _) = self.try_run(&format!("topic describe {topic} --json"), "");
            serde_json::from_str::<Value>(&output).ok()?[0]["partitions"][0]["leader"].as_u64()
        })
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if thread::panicking() {
            for id in Self::IDS {
                let log = fs::read(self.dir.path().join(format!("{id}.log"))).unwrap_or_default();
                eprintln!("--- the log of node {id}\n{}", String::from_utf8_lossy(&log));
            }
        }
    }
}

fn records(numbers: Range<u32>) -> String {
    numbers.map(|number| format!("record {number}\n")).collect()
}

#[test]
fn acknowledged_records_survive_sigkill_of_their_leader() {
    let mut cluster = Cluster::start();
    cluster.run("topic create orders --partitions 1 --replication-factor 3 -c min.insync.replicas=2", "");

    // The command produces with acks=all, and succeeds only when each record is acknowledged.
    cluster.run("topic produce orders", &records(0..1000));
    let leader = cluster.leader("orders");
    cluster.kill(leader);
    cluster.run("topic produce orders", &records(1000..2000));

    assert_eq!(cluster.run("topic consume orders --exit-at-end", ""), records(0..2000));
    assert_ne!(cluster.leader("orders"), leader);
    cluster.assert_running();
}
