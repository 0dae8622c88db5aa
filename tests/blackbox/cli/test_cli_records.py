"""`norn topic produce` and `consume`, against what librdkafka reads and writes."""

import base64
import json
import re
import signal
import subprocess
import time
from subprocess import PIPE

import pytest
from broker import NORN, ROOT, Broker, Cluster
from clients import COMPRESSIONS
from commands import Commands, lines, numbers, wait_for_lines
from confluent_kafka import Consumer, Producer
from profiles import AUTO_CREATE
from waiting import wait_for


@pytest.fixture
def cli(tmp_path):
    settings = {"offsets__topic__num__partitions": 1, "transaction__state__log__num__partitions": 1}
    with Broker(tmp_path / "node", **settings, **AUTO_CREATE) as broker:
        yield Commands(broker.bootstrap)


def test_the_first_example_of_the_readme_works(cli):
    example = re.findall(r"(?m)^    (.*target/debug/norn topic .*?) +#", (ROOT / "README.md").read_text())
    script = " && ".join(example).replace("target/debug/norn", str(NORN))
    result = subprocess.run(script, shell=True, env={"NORN_BOOTSTRAP_SERVER": cli.flags[1]}, capture_output=True, text=True, timeout=120)
    assert (result.stdout, result.returncode) == ("produced 1 record to topic greetings\nhello\n", 0), result.stderr


def test_keys_go_to_the_partitions_that_javas_partitioner_chooses(cli):
    keys = [f"{'é' * (n % 3)}{n * 37}" for n in range(200)] + [""]
    cli.create("keyed", 7)
    cli.create("keyed-reference", 7)
    cli.done("topic", "produce", "keyed", "-K", r"\t", "-H", "a=1", "-H", "a=2=3", input=lines(f"{key}\tv\t{key}" for key in keys))
    producer = Producer({**cli.settings, "partitioner": "murmur2"})
    for key in keys:
        producer.produce("keyed-reference", f"v\t{key}", key)
    assert producer.flush(60) == 0
    ours, reference = ({(m.partition(), m.key(), m.value()) for m in cli.read(topic)} for topic in ("keyed", "keyed-reference"))
    assert ours == reference and len(ours) == len(keys)
    assert cli.read("keyed")[0].headers() == [("a", b"1"), ("a", b"2=3")]
    assert sorted(cli.consumed("keyed-reference", "-K", "|")) == sorted(f"{key}|v\t{key}" for key in keys)


@pytest.mark.parametrize("compression", COMPRESSIONS)
def test_each_compression_is_written_and_read(cli, compression):
    topic, values = f"packed-{compression}", [f"{n:0100}" for n in range(500)]
    cli.create(topic)
    cli.done("topic", "produce", topic, "-z", compression, input=lines(values))
    assert (cli.json("topic", "describe", topic)[0]["partitions"][0]["bytes"] < 25_000) == (compression != "none")
    cli.write(topic, values, compression=compression)
    assert cli.values(topic) == cli.consumed(topic) == values * 2
    assert cli.consumed(topic, "--from", 503, "-n", 2) == values[3:5]


def test_json_copies_each_record_as_it_is(cli):
    cli.create("original", 2)
    cli.create("copy", 2)
    cli.create("expiring", 1)
    cli.write("original", [b"\xff\x00\n", None, b"", "a\n\"é"], 1, key=b"\xfe", headers=[("h", None), ("h", b"\x80")], since_ms=5000)
    printed = cli.consumed("original", "--json")
    first = json.loads(printed[0])
    assert (first["partition"], first["offset"], first["timestamp"], base64.b64decode(first["valueBase64"])) == (1, 0, 5000, b"\xff\0\n")
    assert "`norn topic config copy retention.ms=-1`" in cli.failed("topic", "produce", "copy", "--json", input=lines(printed))
    cli.done("topic", "produce", "expiring", "--json", "--partition", 0, "--allow-expired", input=lines(printed))
    cli.done("topic", "config", "copy", "retention.ms=-1")
    cli.done("topic", "produce", "copy", "--json", input=lines(printed))
    original, copy = ([(m.partition(), m.timestamp(), m.key(), m.value(), m.headers()) for m in cli.read(t)] for t in ("original", "copy"))
    assert copy == original and len(copy) == 4


def test_an_invalid_line_is_named_and_ends_the_input(cli):
    cli.create("invalid", 2)
    result = cli.run("topic", "produce", "invalid", "-K", ":", "--tombstones", "-p", 1, input="a:1\nb:\nc\nd:4")
    assert result.returncode == 1 and "line 3" in result.stderr and "produced 2 records" in result.stdout
    assert [(m.partition(), m.key(), m.value()) for m in cli.read("invalid")] == [(1, b"a", b"1"), (1, b"b", None)]
    assert "unknown field `order`" in cli.failed("topic", "produce", "invalid", "--json", input='{"order": 7}')
    assert "0 to 1" in cli.failed("topic", "produce", "invalid", "-p", 2, input="x")
    assert "0 to 1" in cli.failed("topic", "consume", "invalid", "-p", 2)
    assert "does not exist" in cli.failed("topic", "consume", "never-created")
    assert "never-created" not in cli.admin.list_topics(timeout=60).topics


def test_batches_shrink_to_the_limit_of_the_topic(cli):
    cli.create("small", max__message__bytes=2000)
    values = [f"{n:0100}" for n in range(200)] + ["", "no line feed at the end"]
    cli.done("topic", "produce", "small", input="\n".join(values))
    assert cli.values("small") == values
    assert "max.message.bytes" in cli.failed("topic", "produce", "small", input="x" * 3000)


def test_a_range_is_given_by_offsets_or_times(cli):
    since = 1_772_352_000_000
    cli.create("range", 2, retention__ms=-1)
    cli.write("range", numbers(10), since_ms=since)
    cli.write("range", ["now"], 1)
    assert cli.consumed("range", "-p", 0, "--from", -3) == numbers(7, 10)
    assert cli.done("topic", "consume", "range", "-p", 0, "--from", 2, "--until", 5).split() == numbers(2, 5)
    assert cli.done("topic", "consume", "range", "--from", "2026-03-01T08:00:04Z", "--until", f"@{since + 5500}").split() == ["4", "5"]
    assert cli.consumed("range", "--from", "1h") == ["now"]
    assert cli.consumed("range", "--from", "end") == cli.consumed("range", "--from", 1000) == []
    assert "POSITION" in cli.failed("topic", "consume", "range", "--from", "yesterday")
    cli.done("topic", "trim", "range", "-p", 0, "--before", 8)
    assert cli.consumed("range", "-p", 0, "--from", 3) == ["8", "9"]


def test_read_committed_hides_aborted_and_open_transactions(cli):
    cli.create("mixed")
    producer = Producer({**cli.settings, "transactional.id": "mixer", "compression.type": "lz4"})
    producer.init_transactions(60)
    for value, end in [("first", producer.commit_transaction), ("aborted", producer.abort_transaction),
                       ("second", producer.commit_transaction), ("open", producer.flush)]:
        producer.begin_transaction()
        producer.produce("mixed", value)
        assert producer.flush(60) == 0
        end(60)
    cli.write("mixed", ["later"])
    assert cli.consumed("mixed") == ["first", "aborted", "second", "open", "later"]
    assert cli.consumed("mixed", "--read-committed") == ["first", "second"]
    assert cli.consumed("mixed", "--read-committed", "--from", 2) == ["second"]
    assert cli.json("transaction", "describe", "mixer")[0]["topics"] == [{"topic": "mixed", "partitions": [0]}]
    assert [listed["transactionalId"] for listed in cli.json("transaction", "list", "--open")] == ["mixer"]
    producer.abort_transaction(60)


def test_a_transaction_commits_all_lines_or_none(cli):
    cli.create("atomic", 3)
    produce = ("topic", "produce", "atomic", "-K", ":", "--transactional-id", "loader")
    assert "line 3" in cli.failed(*produce, input="a:lost\nb:lost\nc\n")
    with cli.running(*produce, stdin=PIPE, stdout=PIPE, stderr=PIPE) as process:
        process.stdin.write("a:interrupted\n")
        process.stdin.flush()
        wait_for(lambda: "interrupted" in cli.consumed("atomic"))
        # In a pipeline, Ctrl-C also ends the input.
        process.send_signal(signal.SIGINT)
        process.stdin.close()
        assert process.wait(60) == 1 and process.stdout.read() == "aborted the transaction\n"
    cli.done(*produce, input=lines(f"{n}:{n}" for n in range(20)))
    wait_for(lambda: len(cli.consumed("atomic", "--read-committed")) == 20)
    assert sorted(cli.values("atomic"), key=int) == numbers(20)


def test_a_group_goes_on_after_the_last_printed_record(cli):
    cli.create("queue")
    cli.write("queue", numbers(10))
    assert cli.done("topic", "consume", "queue", "-g", "workers", "-n", 4).split() == numbers(4)
    assert cli.committed("workers", "queue") == [4]
    assert cli.consumed("queue", "-g", "workers", "--from", "end") == numbers(4, 10)
    assert cli.committed("workers", "queue") == [10]
    assert cli.json("group", "describe", "workers")[0]["members"] == []
    assert cli.consumed("queue", "-g", "early", "--from", 1000) == []
    assert cli.committed("early", "queue") == [10]


@pytest.mark.parametrize("leader", ["norn", "librdkafka"])
def test_a_group_is_shared_with_another_client(cli, tmp_path, leader):
    topic, out, theirs = f"shared-{leader}", tmp_path / "out", []
    cli.create(topic, 2)
    other = Consumer({**cli.settings, "group.id": topic, "auto.offset.reset": "earliest", "heartbeat.interval.ms": 100})

    def poll():
        theirs.extend(message.value().decode() for message in other.consume(100, 0.02))
        return cli.run("group", "describe", topic, "--json").stdout

    if leader == "librdkafka":
        other.subscribe([topic])
        wait_for(lambda: '"Stable"' in poll())
    with out.open("w") as file, cli.running("topic", "consume", topic, "-g", topic, stdout=file) as process:
        if leader == "norn":
            wait_for(lambda: '"Stable"' in poll())
            other.subscribe([topic])
        wait_for(lambda: '"Stable"' in poll() and len(other.assignment()) == 1)
        for partition in (0, 1):
            cli.write(topic, [str(partition)], partition)
        wait_for(lambda: poll() and theirs)
        ours = wait_for_lines(out, 1)
        assert sorted(ours + theirs) == ["0", "1"]
        process.send_signal(signal.SIGINT)
        assert process.wait(60) == 0
    assert cli.committed(topic, topic, 2)[int(ours[0])] == 1
    other.close()


def test_a_closed_pipe_ends_the_command_quietly(cli):
    cli.create("piped")
    # With more than a pipe holds, a write fails. With one record there is no further write.
    cli.done("topic", "produce", "piped", input=lines(f"{n:01000}" for n in range(1000)))
    for start in ("start", -1):
        with cli.running("topic", "consume", "piped", "--from", start, stdout=PIPE, stderr=PIPE) as process:
            assert len(process.stdout.readline()) == 1001
            process.stdout.close()
            assert (process.wait(60), process.stderr.read()) == (0, "")
    with open("/dev/full", "w") as full, cli.running("topic", "consume", "piped", "-g", "full", stdout=full, stderr=PIPE) as process:
        assert process.wait(60) == 1 and "No space" in process.stderr.read()
    assert cli.committed("full", "piped") == [0]


def test_long_work_shows_its_progress(cli, tmp_path):
    errors = tmp_path / "errors"
    with errors.open("w") as file, cli.running("topic", "produce", "slow", stdin=PIPE, stdout=PIPE, stderr=file) as process:
        def feed():
            print("line", file=process.stdin, flush=True)
            time.sleep(0.1)
            return re.search(r"\d+ records, \d+B so far", errors.read_text())

        wait_for(feed)


def test_both_commands_go_on_through_a_failover(tmp_path):
    out, total = tmp_path / "out", 30_000
    with Cluster(3, tmp_path) as cluster, out.open("w") as file:
        cli = Commands(cluster.bootstrap)
        cli.create("durable", 1, 3)
        wait_for(lambda: cli.run("topic", "describe", "durable").returncode == 0)
        leader = cluster.nodes[cli.json("topic", "describe", "durable")[0]["partitions"][0]["leader"] - 1]
        # The commands know only the node that dies.
        through_leader = Commands(leader.bootstrap)
        with (through_leader.running("topic", "produce", "durable", stdin=PIPE, stdout=PIPE) as producer,
              through_leader.running("topic", "consume", "durable", "-n", total, stdout=file) as consumer):
            for first in range(0, total, 1000):
                print(lines(numbers(first, first + 1000)), end="", file=producer.stdin, flush=True)
                if first == 5000:
                    wait_for_lines(out, 1)
                if first == 15_000:
                    leader.kill()
            assert producer.communicate(timeout=180)[0] == f"produced {total} records to topic durable\n"
            assert consumer.wait(180) == 0
        survivors = Commands(",".join(node.bootstrap for node in cluster.nodes if node is not leader))
        assert out.read_text().split() == survivors.values("durable") == numbers(total)
