"""Brokers whose files differ in their retention."""

from acl_server import Connection
from broker import Cluster, admin_of, norn
from confluent_kafka import Producer
from confluent_kafka.admin import NewTopic
from waiting import wait_for


def test_a_broker_whose_file_lacks_the_retention_deletes_nothing_until_all_agree(tmp_path):
    def stored(topic):
        done = norn("topic", "consume", topic, "-e", "-b", forgetful.bootstrap)
        assert done.returncode == 0, done
        return done.stdout.split()

    def expire(topic):
        """Returns once a retention round has run on the leader."""
        producer.produce(topic, b"old", timestamp=1000)
        assert producer.flush(60) == 0
        wait_for(lambda: stored(topic) == [])

    def described(topic):
        resources = [{"resource_type": 2, "resource_name": topic, "configuration_keys": ["retention.ms"]}]
        with Connection(forgetful.port) as client:
            (result,) = client.ask("DescribeConfigs", 4, resources=resources)["results"]
        return result["configs"][0]["value"]

    def overruled():
        return [node.metric("norn_retention_overruled_settings") for node in cluster.nodes]

    cluster = Cluster(2, tmp_path, log__retention__check__interval__ms=100)
    keeping, forgetful = cluster.nodes
    keeping.settings["log.retention.hours"] = "-1"
    with cluster:
        admin = admin_of(cluster.bootstrap)
        topics = [
            NewTopic(name, 1, replica_assignment=[[forgetful.id, keeping.id]], config=config)
            for name, config in [("kept", {}), ("expiring", {"retention.ms": "60000"})]
        ]
        for created in admin.create_topics(topics).values():
            created.result(60)
        producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, "log_level": 0})
        producer.produce("kept", b"old", timestamp=1000)
        assert producer.flush(60) == 0
        expire("expiring")
        expire("expiring")
        assert stored("kept") == ["old"]
        forgetful.wait_for_log("because broker(s) 1 would keep them")
        assert "It applies log.retention.ms=-1" in forgetful.get("/healthz")[1]
        assert overruled() == [0, 1]
        assert (described("kept"), described("expiring")) == ("-1", "60000")
        # A rolling restart may wait for this command.
        wait_for(lambda: norn("cluster", "health", "-b", forgetful.bootstrap).returncode == 0)

        assert keeping.stop() == 0
        del keeping.settings["log.retention.hours"]
        keeping.start()
        wait_for(lambda: stored("kept") == [])
        assert overruled() == [0, 0]
