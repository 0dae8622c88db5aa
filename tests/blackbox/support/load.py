"""A produce load that remembers acknowledged records, and a reader that compares them.

The k-th record of a partition has the value k, so that missing records are noticed.
"""

import threading
import time

import confluent_kafka
from waiting import wait_for

PARTITIONS = 3
QUICK = {"reconnect.backoff.ms": 20, "reconnect.backoff.max.ms": 100, "log_level": 0}


class Load:
    """Produces to all partitions of a topic from its own thread until stopped: as fast as it can, or one record to each every
    `pause` seconds."""

    def __init__(self, bootstrap, topic, queue=1000, pause=0, **config):
        self.topic, self.pause, self.acked, self.failed, self.fatal = topic, pause, {}, 0, None
        self.stopping, self.shifts = threading.Event(), {}
        self.producer = confluent_kafka.Producer(
            {"bootstrap.servers": bootstrap, "linger.ms": 1, "queue.buffering.max.messages": queue, **QUICK,
             "error_cb": self.on_error, **config}
        )
        # A daemon thread does not block a failed test.
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def on_error(self, error):
        if error.fatal():
            self.fatal = error

    def delivered(self, error, message):
        if error:
            self.failed += 1
        else:
            partition, n = message.partition(), int(message.value())
            # An idempotent producer reports no offset for a batch that only the success of a later one has confirmed.
            if message.offset() is not None:
                self.shifts[partition] = message.offset() - n
            self.acked[partition, n + self.shifts.get(partition, 0)] = n

    def run(self):
        n = 0
        while not self.stopping.is_set():
            value = str(n // PARTITIONS).rjust(100, "0")
            try:
                self.producer.produce(self.topic, value, partition=n % PARTITIONS, on_delivery=self.delivered)
                n += 1
                if n % PARTITIONS == 0:
                    self.pace()
                self.producer.poll(0)
            except BufferError:
                self.producer.poll(0.01)
            except confluent_kafka.KafkaException as error:
                self.fatal = self.fatal or error
                return

    def pace(self):
        """Handles acknowledgements for the length of the pause."""
        until = time.monotonic() + self.pause
        while (left := until - time.monotonic()) > 0:
            self.producer.poll(left)

    def await_ack(self):
        """Waits until another record is acknowledged."""
        was = len(self.acked)
        wait_for(lambda: len(self.acked) > was or self.fatal)
        assert self.fatal is None, self.fatal

    def stop(self):
        self.stopping.set()
        self.thread.join()
        assert self.producer.flush(60) == 0
        # An open producer would create its topic in the next cluster that gets these ports.
        self.producer.close()
        assert self.fatal is None, self.fatal


class TimedLoad(Load):
    """Also measures the longest time without an acknowledgement for each partition, in seconds."""

    def __init__(self, *args, **config):
        self.gaps, self.last_acks = {}, {}
        super().__init__(*args, **config)

    def delivered(self, error, message):
        now, partition = time.monotonic(), message.partition()
        gap = now - self.last_acks.get(partition, now)
        self.gaps[partition], self.last_acks[partition] = max(gap, self.gaps.get(partition, 0)), now
        super().delivered(error, message)

    def take_gaps(self):
        """The longest gaps by partition since the last call. A partition without any acknowledgement since then is missing."""
        gaps, self.gaps = self.gaps, {}
        return gaps


class Reader:
    """Reads a topic from the last position, or again from the start, and keeps the records."""

    def __init__(self, bootstrap, topic, **config):
        self.topic, self.seen, self.next = topic, {}, dict.fromkeys(range(PARTITIONS), 0)
        self.config = {"bootstrap.servers": bootstrap, "group.id": "reader", "enable.auto.commit": False,
                       "auto.offset.reset": "error", **QUICK, **config}

    def catch_up(self, again=False):
        consumer, ends, was = confluent_kafka.Consumer(self.config), {}, dict(self.next)
        for p in self.next:
            low, ends[p] = self.watermarks(consumer, p)
            assert low == 0
            assert ends[p] >= was[p], f"{self.topic}-{p} ends at {ends[p]}, but {was[p] - 1} has been read from it"
            self.next[p] = 0 if again else was[p]
        consumer.assign([confluent_kafka.TopicPartition(self.topic, p, self.next[p]) for p in self.next])
        deadline = time.monotonic() + 60
        while any(self.next[p] < ends[p] for p in ends):
            assert time.monotonic() < deadline, f"read to {self.next} of {ends}"
            for message in consumer.consume(1000, 0.2):
                assert message.error() is None, message.error()
                p, offset, n = message.partition(), message.offset(), int(message.value())
                assert offset == self.next[p], f"{self.topic}-{p}: {offset} follows {self.next[p] - 1}"
                assert self.seen.setdefault((p, offset), n) == n, f"{self.topic}-{p}: offset {offset} has another record"
                self.next[p] += 1
        consumer.close()

    def watermarks(self, consumer, partition, timeout=30):
        """The log start offset and the high watermark. A new leader does not know at once what is committed."""
        asked = confluent_kafka.TopicPartition(self.topic, partition)
        return repeat_after(confluent_kafka.KafkaError.OFFSET_NOT_AVAILABLE, lambda: consumer.get_watermark_offsets(asked, timeout))

    def values(self, partition):
        return [self.seen[partition, offset] for offset in range(self.next[partition])]

    def missing(self, acked):
        """The records of `acked` that are missing at their offsets."""
        return sorted(at for at, n in acked.items() if self.seen.get(at) != n)

    def assert_each_once_in_order(self):
        for p in self.next:
            values = self.values(p)
            assert values == list(range(len(values))), f"{self.topic}-{p}: not each record once and in order"

    def assert_rising(self):
        for p in self.next:
            values = self.values(p)
            assert all(a < b for a, b in zip(values, values[1:])), f"{self.topic}-{p}: not in order"


def assert_all_delivered(load, bootstrap, **config):
    """No write of the stopped load has failed, and its topic has each record once and in order."""
    reader = Reader(bootstrap, load.topic, **config)
    reader.catch_up()
    reader.assert_each_once_in_order()
    assert (load.failed, reader.missing(load.acked)) == (0, [])


def producers(bootstrap, queue=1000):
    """The settings of two producers: an idempotent one with `acks=all`, and one with `acks=1` without retries."""
    return [
        Load(bootstrap, "idempotent", queue, **{"enable.idempotence": True, "message.timeout.ms": 300_000}),
        Load(bootstrap, "plain", queue, **{"acks": 1, "retries": 0}),
    ]


def create_topics(bootstrap, *names, partitions=PARTITIONS):
    from confluent_kafka.admin import AdminClient, NewTopic

    admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})
    for created in admin.create_topics([NewTopic(name, partitions) for name in names]).values():
        created.result(30)


def commit(consumer, *offsets):
    """Commits for a group without members. librdkafka gives up soon while a new coordinator loads its log."""
    loading = confluent_kafka.KafkaError.COORDINATOR_LOAD_IN_PROGRESS
    return repeat_after(loading, lambda: consumer.commit(offsets=list(offsets), asynchronous=False))


def repeat_after(code, request):
    """The result of a request, which is repeated while it fails with this error code."""

    def attempt():
        try:
            return request()
        except confluent_kafka.KafkaException as error:
            if error.args[0].code() != code:
                raise
            return error

    return wait_for(attempt, lambda result: not isinstance(result, confluent_kafka.KafkaException))
