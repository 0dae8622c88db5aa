"""The topic `__transaction_state`, when a record of it is lost."""

from broker import Broker, admin_of
from confluent_kafka import Producer
from waiting import wait_for

TIMEOUT_S = 60
TOPIC = "__transaction_state"
BLOCKED = "1 transaction coordinators cannot read their partition"


def initialise(node, transactional_id):
    Producer({"bootstrap.servers": node.bootstrap, "transactional.id": transactional_id, "log_level": 0}).init_transactions(TIMEOUT_S)


def wait_for_health(node, is_blocked):
    wait_for(lambda: (BLOCKED in node.get("/healthz")[1]) == is_blocked)


def test_a_corrupt_record_blocks_its_coordinator_until_the_topic_is_deleted(tmp_path):
    settings = {"transaction.state.log.num.partitions": 1, "change.internal.topics.enable": "true"}
    with Broker(tmp_path, **settings) as node:
        for transactional_id in ("first", "second"):
            initialise(node, transactional_id)
        node.stop()
        (segment,) = tmp_path.glob(f"**/{TOPIC}-0/*.log")
        segment.write_bytes(segment.read_bytes().replace(b"first", b"worst"))
        node.start()
        wait_for_health(node, is_blocked=True)
        node.wait_for_log("change.internal.topics.enable=true: all open transactions")
        admin = admin_of(node.bootstrap)
        admin.delete_topics([TOPIC])[TOPIC].result(TIMEOUT_S)
        wait_for_health(node, is_blocked=False)
        initialise(node, "first")
