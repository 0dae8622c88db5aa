"""Follows the manual's recipes on a secured cluster whose nodes are killed. Settings, ACLs and programs come from the page itself."""

import json
import os
import re
import shutil
import subprocess
import tempfile
import threading
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
import waiting
from broker import NORN, ROOT, get, norn, partitions_of
from cluster import free_port
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from secured_broker import SecuredCluster
from waiting import wait_for

pytestmark = pytest.mark.recipes

PAGE = ROOT / "docs/recipes.md"
BROKERS_ON_PAGE = "norn-1:9092,norn-2:9092,norn-3:9092"
# Flink can take minutes to plan and start a job on a busy machine.
STARTUP_S = 400
ORDER_INTERVAL_S = 0.2
# Enough to reach all partitions.
ORDERS_PER_STEP = 10
# On a busy machine, the application could otherwise fall ever further behind.
PENDING_ORDERS_MAX = 15


class Recipes:
    """A reader of the page, with a cluster and a working directory."""

    def __init__(self, cluster, directory, cleanup):
        self.cluster = cluster
        self.directory = directory
        self.cleanup = cleanup
        self.admin = {"bootstrap.servers": cluster.bootstrap, "log_level": 0, **cluster.security.admin.librdkafka()}
        self.variables = {"NORN_BOOTSTRAP_SERVER": cluster.bootstrap, "NORN_COMMAND_CONFIG": str(cluster.security.admin_config)}
        self.process = None

    def block(self, heading, language):
        section = PAGE.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
        [code] = re.findall(rf"(?ms)^```{language}\n(.*?)^```", section)
        code = code.replace(BROKERS_ON_PAGE, self.cluster.bootstrap)
        assert ":9092" not in code, "the page names a broker that is not the test's"
        return code

    def save(self, name, text):
        path = self.directory / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)

    def run_commands(self, heading):
        environment = {**os.environ, **self.variables, "PATH": f"{NORN.parent}:{os.environ['PATH']}"}
        script = self.block(heading, "sh")
        subprocess.run(["bash", "-e", "-o", "pipefail", "-c", script], cwd=self.directory, env=environment, check=True, timeout=300)

    def start_java(self, libraries, *arguments):
        jars = Path(os.environ["RECIPE_LIBS"], libraries, "*")
        flags = ["-Xmx1g", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", f"-Djava.io.tmpdir={self.directory}", "-cp", jars]
        log = self.directory / "java.log"
        with log.open("a") as file:
            process = subprocess.Popen(["java", *flags, *arguments], cwd=self.directory, stdout=file, stderr=file)
        self.cleanup.enter_context(process)
        self.cleanup.callback(process.kill)
        self.process = process
        waiting.logs[log] = lambda: process.poll() is None

    def wait_for(self, condition, **options):
        """Fails at once if the application ends."""

        def holds():
            assert self.process.poll() is None, "\n".join(waiting.log_ends())
            return condition()

        wait_for(holds, **options)

    def order_sender(self, value_of):
        """A function that writes an order with a given number."""
        producer = Producer({**self.admin, "enable.idempotence": True})
        return lambda number: producer.produce("orders", key=str(number), value=value_of(number))

    def reader(self, topic):
        """A function that returns all committed records of a topic so far."""
        consumer = self.cleanup.enter_context(Consumer({**self.admin, "group.id": "test", "enable.auto.commit": False}))
        self.wait_for(lambda: topic in consumer.list_topics(timeout=60).topics, timeout=STARTUP_S)
        consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in partitions_of(consumer, topic)])
        records = []

        def read():
            records.extend(record for record in consumer.consume(1000, 0.2) if record.error() is None)
            return records

        return read

    def kill_each_node(self, send, count_results):
        """Sends orders all the time, and awaits new results while each node is down. Returns the number of orders."""
        sent = 0
        results = 0
        stopped = threading.Event()

        def keep_sending():
            nonlocal sent
            while not stopped.wait(ORDER_INTERVAL_S):
                if sent - results < PENDING_ORDERS_MAX:
                    send(sent)
                    sent += 1

        def has_results(goal):
            nonlocal results
            if sender.done():
                # Reports a failed send at once, instead of a timeout.
                sender.result()
            results = count_results()
            return results >= goal

        def await_new_results(**options):
            goal = sent + ORDERS_PER_STEP
            self.wait_for(lambda: has_results(goal), **options)

        with ThreadPoolExecutor() as pool:
            sender = pool.submit(keep_sending)
            try:
                for node in self.cluster.nodes:
                    await_new_results(timeout=STARTUP_S)
                    node.kill()
                    await_new_results()
                    node.start()
                    wait_for(lambda: norn("cluster", "health", env=self.variables), lambda health: health.returncode == 0)
            finally:
                stopped.set()
            sender.result()
        self.wait_for(lambda: has_results(sent))
        return sent

    def check_copy(self, send, topic, number_of, first=0):
        """Checks that the topic gets each order exactly once. Orders from `first` up to 0 exist already."""
        read = self.reader(topic)
        sent = self.kill_each_node(send, lambda: len({number_of(record) for record in read()}) + first)
        assert sorted(map(number_of, read())) == list(range(first, sent))


@pytest.fixture
def recipes(tmp_path):
    with SecuredCluster(3, tmp_path / "cluster") as cluster, ExitStack() as cleanup:
        shutil.copy(cluster.security.ca.certificate, tmp_path / "ca.pem")
        recipes = Recipes(cluster, tmp_path, cleanup)
        recipes.run_commands("Before you begin")
        recipes.save("client.properties", recipes.block("Before you begin", "properties"))
        yield recipes
        # Clients ignore some denials, such as that of a purge, so correct results do not prove that the ACLs suffice.
        assert not re.findall(r"(?m)^.*\bdenied\b.*User:app.*$", cluster.logs())


@contextmanager
def postgresql(port, user, database):
    """Runs a server, and yields a function that executes a statement."""
    debian_folders = map(str, Path("/usr/lib/postgresql").glob("*/bin"))
    initdb = shutil.which("initdb", path=os.pathsep.join([*debian_folders, os.environ["PATH"]]))
    assert initdb, "install PostgreSQL: apt-get install postgresql"
    programs = Path(initdb).parent
    # PostgreSQL refuses to run as root, and other users cannot enter pytest's directories.
    owner = "nobody" if os.geteuid() == 0 else None
    with tempfile.TemporaryDirectory() as data:
        if owner:
            shutil.chown(data, owner)

        def run(program, *arguments):
            subprocess.run([programs / program, *arguments], user=owner, cwd=data, check=True, timeout=120)

        run("initdb", "--no-sync", "--auth=trust", "--username", user, data)
        settings = f"-p {port} -h 127.0.0.1 -k {data} -c wal_level=logical -c fsync=off"
        run("pg_ctl", "start", "-D", data, "-o", settings)
        try:
            login = ["-h", "127.0.0.1", "-p", str(port), "-U", user]
            run("createdb", *login, database)
            yield lambda statement: run("psql", *login, "--quiet", "-c", statement, database)
        finally:
            run("pg_ctl", "stop", "-D", data, "-m", "immediate")


def post(address, path, body):
    request = urllib.request.Request(f"http://{address}{path}", json.dumps(body).encode(), {"Content-Type": "application/json"})
    with urllib.request.urlopen(request, timeout=waiting.TIMEOUT_S) as answer:
        return json.load(answer)


def order_as_json(number):
    return json.dumps({"id": number})


def id_of(record):
    return json.loads(record.value())["id"]


def test_debezium_copies_each_row_once(recipes):
    heading = "Kafka Connect with Debezium"
    worker = f"127.0.0.1:{free_port()}"
    settings = re.sub(r"(?m)^listeners=.*", f"listeners=http://{worker}", recipes.block(heading, "properties"))
    # Without this setting, the worker scans all jars for plug-ins.
    recipes.save("worker.properties", settings + "plugin.discovery=service_load\n")
    recipes.run_commands(heading)
    recipes.start_java("connect", "org.apache.kafka.connect.cli.ConnectDistributed", "worker.properties")

    connector = json.loads(recipes.block(heading, "json"))
    config = connector["config"]
    port = free_port()
    config |= {"database.hostname": "127.0.0.1", "database.port": str(port)}
    with postgresql(port, config["database.user"], config["database.dbname"]) as execute:
        # These rows are copied by the initial snapshot.
        execute("CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders SELECT generate_series(-100, -1)")
        recipes.wait_for(lambda: get(worker, "/health")[0] == 200, timeout=STARTUP_S, ignoring=(OSError,))
        post(worker, "/connectors", connector)

        recipes.check_copy(
            lambda number: execute(f"INSERT INTO orders VALUES ({number})"),
            "shop.public.orders",
            lambda record: json.loads(record.value())["payload"]["after"]["id"],
            first=-100,
        )


def test_flink_copies_each_order_once(recipes):
    recipes.run_commands("Flink")
    recipes.save("job.sql", recipes.block("Flink", "sql"))
    recipes.start_java("flink", ROOT / "tests/recipes/flink/RunSql.java", "job.sql")
    recipes.check_copy(recipes.order_sender(order_as_json), "invoices", id_of)


def test_spring_bills_each_order_once(recipes):
    recipes.save("Billing.java", recipes.block("Spring", "java"))
    recipes.save("application.properties", recipes.block("Spring", "properties"))
    recipes.run_commands("Spring")
    recipes.start_java("spring", "Billing.java")
    recipes.check_copy(recipes.order_sender(order_as_json), "invoices", id_of)


def test_streams_counts_each_order_once(recipes):
    recipes.save("Totals.java", recipes.block("Kafka Streams", "java"))
    recipes.run_commands("Kafka Streams")
    recipes.start_java("streams", "Totals.java")
    read = recipes.reader("totals")

    def customer_of(number):
        return f"customer-{number % 7}"

    def totals():
        return {record.key().decode(): int(record.value()) for record in read()}

    sent = recipes.kill_each_node(recipes.order_sender(customer_of), lambda: sum(totals().values()))
    assert totals() == Counter(map(customer_of, range(sent)))


def schema_of(number):
    return {"type": "record", "name": f"Order{number}", "fields": [{"name": "id", "type": "long"}]}


def test_apicurio_keeps_each_schema_and_its_id(recipes):
    heading = "Schema registry"
    recipes.save("config/application.properties", recipes.block(heading, "properties"))
    recipes.run_commands(heading)
    port = free_port()
    management_port = free_port()
    registry = f"127.0.0.1:{port}"
    api = "/apis/ccompat/v7"
    ids = {}

    def start():
        ports = [f"-Dquarkus.http.port={port}", f"-Dquarkus.management.port={management_port}"]
        # On a busy machine, a failover can outlast the default of 30 s.
        timeout = f"-Dapicurio.kafkasql.coordinator.response-timeout={waiting.TIMEOUT_S * 1000}"
        recipes.start_java("apicurio", *ports, timeout, "-jar", Path(os.environ["RECIPE_LIBS"], "apicurio/quarkus-run.jar"))
        recipes.wait_for(lambda: get(f"127.0.0.1:{management_port}", "/health/ready")[0] == 200, timeout=STARTUP_S, ignoring=(OSError,))
        recipes.wait_for(lambda: get(registry, f"{api}/subjects")[0] == 200, ignoring=(OSError,))

    def register(number):
        answer = post(registry, f"{api}/subjects/orders-{number}/versions", {"schema": json.dumps(schema_of(number))})
        ids[number] = answer["id"]

    def read(path):
        status, text = get(registry, api + path)
        assert status == 200, text
        return json.loads(text)

    start()
    sent = recipes.kill_each_node(register, lambda: len(ids))

    # The registry's database is in memory, so the new process knows only what the cluster has kept.
    recipes.process.kill()
    recipes.process.wait()
    start()
    register(sent)

    assert sorted(read("/subjects")) == sorted(f"orders-{number}" for number in range(sent + 1))
    for number, schema_id in ids.items():
        latest = read(f"/subjects/orders-{number}/versions/latest")
        assert (latest["version"], latest["id"]) == (1, schema_id)
        assert json.loads(read(f"/schemas/ids/{schema_id}")["schema"]) == schema_of(number)

    # Only a snapshot uses the permission to write to this topic. It comes last, so that the restart replays the whole journal.
    post(registry, "/apis/registry/v3/admin/snapshots", {})
    recipes.wait_for(recipes.reader("kafkasql-snapshots"))
