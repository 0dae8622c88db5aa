//! Tests the tools like a developer with a failing seed, each as a process.
#![cfg(madsim)]
#![allow(clippy::disallowed_methods, reason = "files of the tools, outside of any world")]

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

/// The exit codes of two verdicts.
const LIVENESS: i32 = 11;
const HARNESS: i32 = 15;
/// A world with one broker, whose first topic has a producer and a group.
const SEED: &str = "93";

/// Runs `norn-sim`. Returns the exit code and the output.
fn norn_sim(args: &[&str]) -> (i32, String) {
    let out = Command::new(env!("CARGO_BIN_EXE_norn-sim")).args(args).output().expect("the binary was built");
    let output = [out.stdout, out.stderr].concat();
    (out.status.code().unwrap_or(-1), String::from_utf8_lossy(&output).into_owned())
}

/// A temporary directory of one test.
struct Dir(tempfile::TempDir);

impl Dir {
    fn new(name: &str) -> Self {
        Self(
            tempfile::TempDir::with_prefix(format!("norn-sim-{name}-"))
                .expect("there is space for a directory"),
        )
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    /// Writes the tape of [`SEED`], shortened to a few seconds and modified by `change`.
    fn tape(&self, name: &str, change: impl Fn(&mut Value)) -> String {
        let path = self.path(name);
        let (_, output) = norn_sim(&["replay", "--seed", SEED, "--until", "0.01", "--save-tape", &path]);
        let mut tape = read(Path::new(&path)).unwrap_or_else(|| panic!("{output}"));
        tape["world"]["phases"]["chaos_ms"] = json!(4_000);
        if let Some(faults) = tape["faults"].as_array_mut() {
            faults.retain(|fault| fault["at_ms"].as_u64() < Some(4_000));
        }
        change(&mut tape);
        fs::write(&path, tape.to_string()).expect("there is space for a tape");
        path
    }
}

fn read(path: &Path) -> Option<Value> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

/// Time limits of zero, so that the clients cannot end in time. A final read beside them would miss their last records.
fn in_no_time(tape: &mut Value) {
    tape["world"]["phases"]["heal_ms_max"] = json!(0);
    tape["world"]["phases"]["read_back_ms_max"] = json!(0);
    // A group has no time for its last commits either, so some schedules would fail `group-progress` too.
    if let Some(clients) = tape["clients"]["clients"].as_array_mut() {
        clients.retain(|client| client["role"] != "member");
    }
}

#[test]
fn a_diff_shows_where_two_runs_part() {
    let dir = Dir::new("diff");
    let fault = json!({ "at_ms": 500, "kind": "restart", "broker": 0 });
    let quiet = dir.tape("calm.json", |tape| tape["faults"] = json!([]));
    let faulty = dir.tape("faulty.json", |tape| tape["faults"] = json!([fault]));
    let (code, output) = norn_sim(&["diff", &quiet, &quiet]);
    assert_eq!(code, 0, "{output}");
    let (code, output) = norn_sim(&["diff", &quiet, &faulty]);
    assert_eq!(code, 1, "{output}");
    let (_, after) = output.split_once(&format!("then {faulty}:")).unwrap_or_else(|| panic!("{output}"));
    assert!(after.contains("norn_sim::fault: restart broker-1"), "{output}");
}

#[test]
fn unneeded_parts_are_removed() {
    let dir = Dir::new("shrink");
    let tape = dir.tape("tape.json", in_no_time);
    let small = dir.path("small.json");
    let before = read(Path::new(&tape)).expect("it was just written");
    assert_eq!(norn_sim(&["run", "--tape", &tape]).0, LIVENESS);
    let (code, output) = norn_sim(&["shrink", "--tape", &tape, "--out", &small]);
    assert_eq!(code, 0, "{output}");

    let left = read(Path::new(&small)).expect("the small tape is there");
    assert_eq!(left["faults"], json!([]), "{output}");
    let clients = |tape: &Value| tape["clients"]["clients"].as_array().map_or(0, Vec::len);
    assert!(clients(&left) <= 1 && clients(&before) > 3, "{output}");
    assert_eq!(left["world"]["brokers"][0]["config"]["log.dir.stall.timeout.ms"], Value::Null, "{output}");
    assert!(output.contains("removed: ") && output.contains("again: "), "{output}");
    assert_eq!(norn_sim(&["run", "--tape", &small]).0, LIVENESS);
}

#[test]
fn a_passed_run_cannot_be_shrunk() {
    let dir = Dir::new("no-failure");
    let tape = dir.tape("tape.json", |tape| tape["faults"] = json!([]));
    let (code, output) = norn_sim(&["shrink", "--tape", &tape, "--out", &dir.path("small.json")]);
    assert_eq!(code, HARNESS, "{output}");
    assert!(output.contains("there is nothing to shrink"), "{output}");
}

#[test]
fn an_invalid_tape_fails_the_harness() {
    let dir = Dir::new("bad-tape");
    for ((at, field, value), expected) in [
        (("world/phases", "chaos", json!(1)), "unknown field world.phases.chaos"),
        (("faults/0", "broker", json!(9)), "faults[0]: there is no broker 9"),
        (("faults/0", "kind", json!("kil")), "unknown variant `kil`"),
    ] {
        let fault = json!({ "at_ms": 5, "kind": "kill", "broker": 0, "down_ms": 5 });
        let tape = dir.tape("tape.json", |tape| {
            tape["faults"] = json!([fault]);
            let place = tape.pointer_mut(&format!("/{at}")).expect("a tape has it");
            place[field] = value.clone();
        });
        for tool in ["run", "replay", "shrink"] {
            let (code, output) = norn_sim(&[tool, "--tape", &tape]);
            assert!(code == HARNESS && output.contains(expected), "{tool}: {code} {output}");
        }
    }
}

#[test]
fn corpus_tapes_are_compared_with_their_expected_results() {
    let dir = Dir::new("corpus");
    let at = dir.path("");
    let passes = dir.tape("tape", |_| {});
    let fails = dir.tape("other", in_no_time);
    for (name, tape, expect) in [("good", &passes, "pass"), ("late", &fails, "liveness")] {
        let add = ["corpus", "add", name, "--tape", tape, "--about", "a test", "--dir", &at];
        assert_eq!(norn_sim(&add).0, HARNESS, "a tape needs a probe, a mutant or --smoke");
        let added = norn_sim(&[&add[..], &["--smoke"]].concat());
        assert!(added.0 == 0 && added.1.contains(&format!("{name}.json: {expect}")), "{added:?}");
    }
    assert_eq!(norn_sim(&["corpus", "run", "--dir", &at]).0, 0);

    let late = dir.0.path().join("late.json");
    let mut entry = read(&late).expect("it was just kept");
    entry["expect"] = json!("pass");
    fs::write(&late, entry.to_string()).expect("there is space for a tape");
    let (code, output) = norn_sim(&["corpus", "run", "--dir", &at]);
    assert!(
        code == LIVENESS && output.contains("WRONG late: liveness came of it, and not pass"),
        "{code} {output}"
    );
    assert_eq!(norn_sim(&["corpus", "run", "good", "--dir", &at]).0, 0);
    assert_eq!(norn_sim(&["corpus", "run", "nothing", "--dir", &at]).0, HARNESS);
}

#[test]
fn a_sweep_can_stop_at_the_first_failure() {
    // Each run exceeds a time limit of zero.
    let args = ["sweep", "--seeds", "1..30", "--jobs", "1", "--wall-limit", "0", "--twice-one-in", "0"];
    let (_, output) = norn_sim(&[&args[..], &["--fail-fast"]].concat());
    assert!(output.contains("1 seeds, 0 passed"), "{output}");
}

#[test]
fn the_history_of_an_offset_is_complete() {
    let dir = Dir::new("history");
    let tape = dir.tape("tape.json", |tape| tape["faults"] = json!([]));
    let (code, output) = norn_sim(&["replay", "--tape", &tape, "--history", "t0-0@0"]);
    assert_eq!(code, 0, "{output}");
    for expected in ["is sent with", "is acknowledged here", "the final reader (pass "] {
        assert!(output.contains(expected), "{expected} is not in {output}");
    }
}

#[test]
fn removing_a_fault_changes_nothing_before_it() {
    let dir = Dir::new("struck");
    let fault = |at_ms: u64| json!({ "at_ms": at_ms, "kind": "kill", "broker": 0, "down_ms": 100 });
    let faults = |faults: Vec<Value>| move |tape: &mut Value| tape["faults"] = json!(faults);
    let both = dir.tape("both.json", faults(vec![fault(500), fault(2_500)]));
    let first = dir.tape("first.json", faults(vec![fault(500)]));
    let run = |tape: &str, more: &[&str]| -> Value {
        let (_, output) = norn_sim(&[&["run", "--report", "--tape", tape], more].concat());
        let report = output.lines().find_map(|line| line.strip_prefix("report=")).expect("there is a report");
        serde_json::from_str(report).expect("a report is JSON")
    };
    let chain = |tape: &str| run(tape, &["--chain"])["chain"].as_array().cloned().unwrap_or_default();
    let whole = chain(&both);
    let affected_client = chain(&first);
    let same = whole.iter().zip(&affected_client).take_while(|(one, other)| one == other).count();

    // The first difference lies between two intermediate hashes, 4,096 events apart.
    let span = format!("{}..{}", same * 4_096, (same + 1) * 4_096);
    let events =
        |tape: &str| run(tape, &["--capture", &span])["captured"].as_array().cloned().unwrap_or_default();
    let whole = events(&both);
    let affected_client = events(&first);
    let differs = whole.iter().zip(&affected_client).find(|(one, other)| one != other).map(|(one, _)| one);

    // `#12345 5.012345s Poll { ... }`
    let at = differs.and_then(Value::as_str).and_then(|event| event.split(' ').nth(1)).unwrap_or_default();
    let at_s: f64 = at.trim_end_matches('s').parse().unwrap_or_default();
    let tape = read(Path::new(&both)).expect("it was just written");
    let phases = &tape["world"]["phases"];
    let quiet_ms =
        phases["start_ms"].as_u64().unwrap_or_default() + phases["steady_ms"].as_u64().unwrap_or_default();
    assert!(
        at_s * 1e3 >= (quiet_ms + 2_500) as f64,
        "{at} is before the fault, after {quiet_ms} ms and 2.5 s"
    );
}

#[test]
fn tracing_a_replay_shows_the_brokers_steps_and_changes_nothing() {
    let dir = Dir::new("trace");
    let tape = dir.tape("tape.json", |tape| tape["faults"] = json!([]));
    let hash = |output: &str| output.split(' ').find(|word| word.starts_with("hash=")).map(str::to_owned);
    let (_, run) = norn_sim(&["run", "--tape", &tape]);
    let filter = "norn_broker=debug,norn_log=debug,norn_quorum=debug";
    let (_, replay) = norn_sim(&["replay", "--tape", &tape, "--trace", filter]);
    assert!(hash(&run).is_some() && hash(&run) == hash(&replay), "{run}");
    for expected in [
        "s broker-1 DEBUG ",
        "leader epoch started",
        "segment created",
        "records appended",
        "group commit begun",
        "group commit done",
        "log flushed",
        "high watermark advanced",
        "produce answered",
        "ready to persist",
        "quorum status changed",
        "group coordinator handles event",
        "appending group records",
        "group request answered",
    ] {
        assert!(replay.contains(expected), "no line tells: {expected}");
    }
}

#[test]
fn an_exported_history_passes_as_its_run_did() {
    let dir = Dir::new("export");
    let tape = dir.tape("tape.json", |tape| {
        tape["faults"] = json!([]);
        tape["world"]["phases"]["chaos_ms"] = json!(1);
    });
    let history = dir.path("history.jsonl");
    assert_eq!(norn_sim(&["export-history", "--tape", &tape, "--out", &history]).0, 0);
    let (code, output) = norn_sim(&["check-history", &history]);
    assert!(code == 0 && output.contains("verdict=pass"), "{output}");
    assert!(norn_sim(&["check-history", &tape]).1.contains("line 1 is not a valid history entry"));
}

#[test]
fn each_kind_of_thing_is_followed_through_the_brokers_log() {
    let dir = Dir::new("follow");
    let tape = dir.tape("tape.json", |tape| tape["faults"] = json!([]));
    let follow = |thing: &str, expected: &[&str]| {
        let (code, output) = norn_sim(&["trace", "--tape", &tape, "--follow", thing]);
        assert!(code == 0 && expected.iter().all(|text| output.contains(text)), "{thing}: {output}");
        output
    };
    let record = follow(
        "record:t0/0/0",
        &["leader epoch started", "records appended", "log flushed", "is acknowledged here"],
    );

    // The request that has carried this record. The line begins with `0.855463s client 2`.
    let sent = record.lines().find(|line| line.contains(" is sent")).expect("the record was sent");
    let words: Vec<_> = sent.split_whitespace().collect();
    let at = words[0].trim_end_matches('s').parse::<f64>().expect("a time");
    let client = words[2];
    follow(
        &format!("request:{client}/{:.6}", at + 1e-6),
        &[&format!("client-{client}: sends Produce"), "records appended", ": answered"],
    );
    follow("group:g0-t0", &["event=join", "event=commit-offsets"]);
    follow("metadata:5", &["quorum status changed"]);
}

#[test]
fn a_failure_of_all_futures_has_no_turning_point() {
    let dir = Dir::new("when");
    let tape = dir.tape("tape.json", in_no_time);
    let (_, output) = norn_sim(&["when", "--tape", &tape, "--times", "2", "--futures", "1"]);
    assert!(output.contains("0.0 s    1 of 1") && output.contains("no time makes a difference"), "{output}");
}
