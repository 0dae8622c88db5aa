"""A member of a share group whose requests a test makes one by one."""

import uuid

import share_group_wire
import share_wire
from acl_server import Connection
from waiting import wait_for


class Session(Connection):
    """Its acknowledgements and results are those of partition 0, unless a fetch names another `index`."""

    def __init__(self, port, group, topic, user=None):
        super().__init__(port, user)
        self.group, self.topic, self.member, self.epoch = group, topic, uuid.uuid4().hex, 0
        wait_for(self.find_topic)

    def find_topic(self):
        self.topic_id = self.ask("Metadata", 12, topics=[{"name": self.topic}], allow_auto_topic_creation=False)["topics"][0]["topic_id"]
        return self.topic_id

    def join(self):
        """Waits for an assignment, before which the group has no state for the topic."""
        epoch = 0

        def is_assigned():
            nonlocal epoch
            self.ask("FindCoordinator", 1, key=self.group, key_type=0)
            response = self.ask("ShareGroupHeartbeat", 1, body=share_group_wire.heartbeat(self.group, self.member, epoch, [self.topic]))
            epoch = 0 if response["error_code"] else response["member_epoch"]
            return response["assignment"]

        wait_for(is_assigned)
        return self

    def next_epoch(self, epoch):
        if epoch is None:
            epoch, self.epoch = self.epoch, self.epoch + 1
        return epoch

    def begin_fetch(self, *acks, epoch=None, **limits):
        body = share_wire.fetch(self.group, self.member, self.next_epoch(epoch), self.topic_id, acks, **limits)
        self.send("ShareFetch", limits.get("version", 1), body=body)

    def end_fetch(self):
        return self.receive("ShareFetch", 1)

    def fetch(self, *acks, **options):
        self.begin_fetch(*acks, **options)
        return self.end_fetch()

    def acquire(self, *acks, wait_ms=60_000, **limits):
        """The first offset, the last one and the delivery count of each range. It waits until there are some."""
        return acquired(self.fetch(*acks, wait_ms=wait_ms, **limits))

    def acknowledge(self, *acks, epoch=None, version=1, renews=False):
        """The error code of the request, or else that of the partition."""
        body = share_wire.acknowledge(self.group, self.member, self.next_epoch(epoch), self.topic_id, acks, version=version, renews=renews)
        response = self.ask("ShareAcknowledge", version, body=body)
        return response["error_code"] or response["partitions"][0]["error_code"]


def acquired(response):
    errors = [(each["error_code"], each["acknowledge_error_code"]) for each in response["partitions"]]
    assert not response["error_code"] and set(errors) <= {(0, 0)}, response
    return [offsets for each in response["partitions"] for offsets in each["acquired"]]
