"""`norn dev` runs a command against a new cluster, and leaves nothing behind, however it ends."""

import contextlib
import fcntl
import json
import os
import select
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from broker import NORN, norn
from cluster import free_port
from dev_cluster import DevCluster, reports_in, run_dev
from waiting import TIMEOUT_S, wait_for

# A command with a child, and with an orphan in a session of its own.
TREE = "(setsid sleep 1000 &); sleep 1000 & echo started; wait"


def of_processes(file):
    """The content of this file of /proc for each process."""
    found = {}
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            found[int(pid)] = Path("/proc", pid, file).read_text(errors="replace")
    return found


def parents():
    """The parent of each process that has not ended."""
    fields = {pid: stat.rpartition(")")[2].split() for pid, stat in of_processes("stat").items() if stat}
    return {pid: int(parent) for pid, (state, parent, *_) in fields.items() if state != "Z"}


def descendants(root):
    """Parents come before their children."""
    all_parents = parents()
    found = [root]
    for ancestor in found:
        found += [pid for pid, parent in all_parents.items() if parent == ancestor]
    return found[1:]


def nodes_in(directory):
    return [pid for pid, line in of_processes("cmdline").items() if f"log.dirs={directory}/" in line]


@pytest.fixture(autouse=True)
def scratch(tmp_path, monkeypatch):
    """The directory for temporary data. No test may leave a file in it, or a node."""
    directory = tmp_path / "scratch"
    directory.mkdir()
    monkeypatch.setenv("TMPDIR", str(directory))
    yield directory
    wait_for(lambda: (list(directory.iterdir()), nodes_in(tmp_path)), lambda left: left == ([], []))


def shell(script):
    """A command in which `norn` is the binary under test."""
    return ["--", "sh", "-ec", f'norn() {{ "$0" "$@"; }}; {script}', NORN]


def output_of(*args, **options):
    done = run_dev(*args, **options)
    assert done.returncode == 0, done.stderr
    return done.stdout


def read_until(descriptor, text):
    seen = b""
    while text.encode() not in seen:
        assert select.select([descriptor], [], [], TIMEOUT_S)[0], seen
        more = os.read(descriptor, 4096)
        assert more, seen
        seen += more


@contextlib.contextmanager
def running(script, *flags):
    """`norn dev` in a process group of its own, once its script has printed "started"."""
    command = [NORN, "dev", *flags, *shell(script)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, start_new_session=True) as process:
        try:
            read_until(process.stdout.fileno(), "started")
            yield process
        finally:
            process.kill()


def test_a_command_finds_three_nodes_with_their_topics():
    script = "norn topic produce orders >&2; norn topic consume orders -e; norn cluster describe --json"
    output = output_of("--nodes", 3, "--topic", "orders:6", *shell(script), env={"KAFKA_CREATE_TOPICS": "audit:2:1"}, input="hello\n")
    record, described = output.split("\n", 1)
    brokers = json.loads(described)["brokers"]
    assert record == "hello"
    assert len(brokers) == 3
    assert sum(broker["replicas"] for broker in brokers) == 6 * 3 + 2


@pytest.mark.parametrize(("script", "status"), [("true", 0), ("exit 7", 7), ("kill -KILL $$", 137)])
def test_the_status_is_that_of_the_command(script, status, scratch):
    done = run_dev("--json", *shell(f"printf unfinished; {script}"))
    [report] = reports_in(done.stdout)
    assert (done.returncode, report["status"], report["commandStatus"]) == (status, status, status)
    assert not nodes_in(scratch)
    assert not list(scratch.iterdir())


def test_variables_reach_the_command_and_only_set_reaches_the_nodes():
    around = {"KAFKA_NUM_NETWORK_THREADS": "many", "NORN_MAX_CONNECTIONS": "few", "NORN_CONFIG": "missing", "CLUSTER_ID": "?"}
    around["NORN_COMMAND_CONFIG"] = "missing"
    output = output_of("--set", "num.partitions=4", *shell("echo $KAFKA_NUM_NETWORK_THREADS; norn topic create t"), env=around)
    assert output.startswith("many\ncreated topic t (4 partitions")


@pytest.mark.parametrize("victim", ["process", "group", "worker"])
def test_nothing_survives_a_kill(victim, scratch):
    with running(TREE, "--nodes", "2") as process:
        tree = descendants(process.pid)
        assert len(tree) == 6, "the worker, two nodes, the shell and two sleeps"
        os.kill(nodes_in(scratch)[0], signal.SIGSTOP)

        os.kill({"process": process.pid, "group": -process.pid, "worker": tree[0]}[victim], signal.SIGKILL)
        wait_for(lambda: parents().keys() & tree, lambda left: not left)
        wait_for(lambda: not list(scratch.iterdir()))


def test_the_next_run_removes_the_data_after_a_kill_of_both_processes(scratch):
    # With a terminal, the command must leave the supervisor's group. The worker's end would orphan that group,
    # which continues its stopped processes.
    with running("exec setsid sh -c 'echo started; exec sleep 1000'") as process:
        tree = descendants(process.pid)
        [directory] = scratch.iterdir()
        output_of("--", "true")
        assert directory.exists(), "the directory is in use"

        # A stopped supervisor cannot clean up after the worker.
        process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, process.pid, os.WSTOPPED)
        os.kill(tree[0], signal.SIGKILL)
        process.kill()
        wait_for(lambda: parents().keys() & tree, lambda left: not left)

    # The worker's last thread may release the lock after the process shows as ended.
    with (directory / "scratch.lock").open("a") as lock:
        wait_for(lambda: fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB) is None, ignoring=(BlockingIOError,))
    output_of("--", "true")
    assert not directory.exists()


def test_the_limit_of_open_files_holds_for_the_command_and_not_for_the_relays():
    program = """
import os, resource, socket, struct
assert resource.getrlimit(resource.RLIMIT_NOFILE)[0] == 256
host, port = os.environ["KAFKA_BOOTSTRAP_SERVERS"].split(":")
api_versions = struct.pack(">ihhih", 10, 18, 0, 1, -1)
connections = []
for _ in range(200):
    connections.append(socket.create_connection((host, port)))
    connections[-1].sendall(api_versions)
    assert connections[-1].recv(4096)
"""
    command = ["sh", "-c", 'ulimit -Sn 256; exec "$0" "$@"', NORN, "dev", "--", sys.executable, "-c", program]
    done = subprocess.run(command, capture_output=True, text=True, timeout=5 * TIMEOUT_S, check=False)
    assert done.returncode == 0, done.stderr


def test_the_processes_that_a_command_leaves_are_ended():
    orphan = int(output_of(*shell("setsid sleep 1000 >/dev/null 2>&1 & echo $!")))
    assert orphan not in parents()


def test_sigterm_reaches_the_command():
    with running(f"trap 'exit 9' TERM; {TREE}") as process:
        process.terminate()
        assert process.wait(TIMEOUT_S) == 9


@pytest.mark.parametrize("sent", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_reaches_the_test_behind_a_script_and_leaves_it_time_to_clean_up(sent, tmp_path):
    program = tmp_path / "program.py"
    program.write_text(f"""
import signal, time
signal.pthread_sigmask(signal.SIG_BLOCK, [{sent}])
print("started", flush=True)
signal.sigwait([{sent}])
time.sleep(0.2)
print("cleaned up")
""")
    with running(f"{sys.executable} {program}; echo unreached") as process:
        process.send_signal(sent)
        output, _ = process.communicate(timeout=TIMEOUT_S)
    assert output.strip() == "cleaned up"
    assert process.returncode == 128 + sent


def test_a_command_keeps_its_children_while_it_cleans_up(tmp_path):
    program = tmp_path / "program.py"
    program.write_text("""
import signal, subprocess, time
server = subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
print("started", flush=True)
signal.sigwait([signal.SIGTERM])
time.sleep(0.2)
print(server.communicate("cleaned up")[0], server.returncode)
""")
    with running(f"exec {sys.executable} {program}") as process:
        process.terminate()
        output, _ = process.communicate(timeout=TIMEOUT_S)
    assert output.strip() == "cleaned up 0"


def test_the_nodes_serve_a_command_that_cleans_up_after_a_signal():
    # A node that got the signal too would end during the pause.
    clean_up = "sleep 0.5; norn topic list; exit 9"
    with running(f"trap '{clean_up}' TERM; {TREE}", "--topic", "events") as process:
        process.terminate()
        output, _ = process.communicate(timeout=TIMEOUT_S)
    assert process.returncode == 9
    assert "events" in output


def test_the_timeout_ends_a_command_that_ignores_sigterm():
    done = run_dev("--timeout", 1, *shell("trap '' TERM; sleep 1000"))
    assert done.returncode == 124
    assert "has not ended within 1 s" in done.stderr


def test_an_interactive_command_reads_its_terminal_and_survives_ctrl_c():
    program = """
import signal, subprocess, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
print("waiting")
signal.sigwait([signal.SIGINT])
subprocess.run([sys.argv[1], "topic", "create", input("name?")], check=True)
assert not signal.sigpending()
"""
    keyboard, terminal = os.openpty()
    command = ["setsid", "--ctty", NORN, "dev", "--", sys.executable, "-c", program, NORN]
    with subprocess.Popen(command, stdin=terminal, stdout=terminal, stderr=terminal) as process:
        try:
            read_until(keyboard, "waiting")
            os.write(keyboard, b"\x03")
            read_until(keyboard, "name?")
            os.write(keyboard, b"typed\n")
            read_until(keyboard, "created topic typed")
            assert process.wait(TIMEOUT_S) == 0
        finally:
            process.kill()
            os.close(keyboard)
            os.close(terminal)


def test_a_node_that_dies_fails_the_run_with_its_log(scratch):
    with running(TREE) as process:
        os.kill(nodes_in(scratch)[0], signal.SIGKILL)
        _, errors = process.communicate(timeout=TIMEOUT_S)
    assert process.returncode == 1
    assert "node 1 has ended unexpectedly, with signal: 9" in errors
    assert "The log of node 1 ends with" in errors


def test_a_seed_whose_node_dies_has_a_report_and_can_be_repeated(scratch):
    with running(TREE, "--seed", "1", "--json") as process:
        os.kill(nodes_in(scratch)[0], signal.SIGKILL)
        output, _ = process.communicate(timeout=TIMEOUT_S)
    [report] = reports_in(output)
    assert "--seed 1" in report["repeat"]
    assert report["incomplete"]


@pytest.mark.parametrize(("script", "seeds"), [(TREE, "1..4"), (f"trap 'exit 0' TERM; {TREE}", "1..2")], ids=["killed", "graceful"])
def test_an_interrupted_seed_has_neither_failed_nor_passed(script, seeds):
    with running(script, "--seeds", seeds) as process:
        process.terminate()
        _, errors = process.communicate(timeout=TIMEOUT_S)
    assert process.returncode == 128 + signal.SIGTERM
    assert "interrupted" in errors
    assert "Repeat it" not in errors


@pytest.mark.parametrize(("script", "warnings"), [("true", 2), ("norn topic list", 0)])
def test_seeds_that_can_test_little_get_warnings(script, warnings):
    errors = run_dev("--seeds", "1..3", *shell(script)).stderr
    assert errors.count("no client has connected") == warnings
    assert errors.count("fewer than three nodes") == 1
    assert errors.count("this seed has tested no failure") == 2
    assert errors.endswith("2 seeds passed (2 without a fault)\n")


def test_data_are_used_again_on_other_ports(tmp_path):
    data = tmp_path / "data"
    flags = ["--nodes", 3, "--data", data, "--topic", "t:1"]
    with DevCluster(tmp_path, *flags) as dev:
        assert norn("topic", "produce", "t", "-b", dev.address, input="kept\n").returncode == 0
        assert "another norn dev uses" in run_dev(*flags, "--", "true").stderr
        dev.stop()
        assert dev.process.returncode == 0

    assert "use --nodes 3" in run_dev("--data", data, "--", "true").stderr
    assert output_of(*flags, *shell("norn topic consume t -e")) == "kept\n"


def test_a_run_inside_another_has_a_cluster_of_its_own():
    output = output_of("--topic", "outer", *shell('norn dev --topic inner -- "$0" topic list'))
    assert "inner" in output
    assert "outer" not in output


def test_seeds_exclude_their_end_and_each_has_a_new_cluster_on_the_stated_port():
    port = free_port()
    script = "norn topic create once; echo at $KAFKA_BOOTSTRAP_SERVERS"
    output = output_of("--faults", "--seeds", "4..6", "--json", "--port", port, "--advertised-host", "localhost", *shell(script))
    assert [report["seed"] for report in reports_in(output)] == [4, 5]
    assert output.count(f"at localhost:{port}\n") == 2


def test_seeds_stop_at_a_failure_and_print_a_command_that_repeats_it(tmp_path):
    done = run_dev("--faults", "--seeds", "1..9", "--json", *shell(f"mkdir '{tmp_path}/only once' || exit 5"))
    assert done.returncode == 5
    assert [report["status"] for report in reports_in(done.stdout)] == [0, 5]

    repeated = subprocess.run(["sh", "-c", done.stderr.splitlines()[-1]], capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert [(report["seed"], report["status"]) for report in reports_in(repeated.stdout)] == [(2, 5)]


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("pytest", "put -- before the command"),
        ("--nodes 6", "1..=5"),
        ("--topic t:0", "PARTITIONS must be"),
        ("--topic t:1:3", "cannot have 3 replicas with --nodes 1"),
        ("--seeds 3..3", "its end is excluded"),
        ("--seeds 1..3 --seed 1", "cannot be used with"),
        ("--seed 1 --keep-going", "cannot be used with"),
        ("--keep-going", "--seeds"),
        ("--seed 1 --crash", "--app"),
        ("--restarts 1", "--app"),
        ("--app=", "expected a command line"),
        ("--app true --crash", "add --faults, --seed or --seeds"),
        ("--app true --seed 1 --crash --exclude-fault crash,crash-after-request", "excludes all faults that --crash"),
        ("--seed 1 --exclude-fault kill-nod", "kill-node"),
        ("--seed 1 --outage 601", "1..=600"),
        ("--allow-finding lost", "--strict"),
        ("--strict --allow-finding all", "duplicated"),
        ("--nodes 2 --port 65535", "choose a lower --port"),
        ("--advertised-host localhost:1", "without a port"),
        ("--set num.partitions=many", "num.partitions"),
        ("--set log.dirs=elsewhere", "use --data"),
    ],
)
def test_a_wrong_flag_is_explained(flags, message):
    done = run_dev(*flags.split(), "--", "echo", "ran")
    assert (done.returncode, done.stdout) == (2, "")
    assert message in done.stderr


def test_an_unusable_directory_is_explained(tmp_path):
    assert "Set TMPDIR" in run_dev("--", "true", env={"TMPDIR": str(tmp_path / "missing")}).stderr
    assert "begins with a blank" in run_dev("--data", " data", "--", "true").stderr


@pytest.mark.parametrize("flag", ["--port", "--control"])
def test_a_port_in_use_is_named_with_its_flag(flag):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        done = run_dev(flag, port, "--", "true")
    assert done.returncode == 1
    assert f"could not listen on 127.0.0.1:{port}" in done.stderr
    assert flag in done.stderr


@pytest.mark.parametrize(("name", "status"), [("missing", 127), ("text", 126)])
def test_a_command_that_cannot_start_is_named(name, status, tmp_path):
    (tmp_path / "text").touch()
    done = run_dev("--", tmp_path / name)
    assert done.returncode == status
    assert f'could not start the command "{tmp_path / name}"' in done.stderr


def test_the_end_of_a_command_does_not_hang_up_the_other_processes_of_a_job():
    job = """
import os, signal, subprocess, sys
stopped = subprocess.Popen(["sleep", "1000"])
try:
    stopped.send_signal(signal.SIGSTOP)
    os.waitpid(stopped.pid, os.WUNTRACED)
    subprocess.run([sys.argv[1], "dev", "--", "true"], check=True)
    assert os.waitpid(stopped.pid, os.WNOHANG | os.WCONTINUED) == (0, 0)
finally:
    stopped.kill()
"""
    assert subprocess.run([sys.executable, "-c", job, NORN], start_new_session=True, timeout=TIMEOUT_S).returncode == 0
