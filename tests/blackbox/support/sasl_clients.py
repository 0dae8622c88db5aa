"""Clients for the tests of logins: a bare connection, and changes of users."""

import socket
import struct

from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import (
    AdminClient,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialDeletion,
    UserScramCredentialUpsertion,
)

TIMEOUT = 60
SCRAM = {"SCRAM-SHA-256": ScramMechanism.SCRAM_SHA_256, "SCRAM-SHA-512": ScramMechanism.SCRAM_SHA_512}
METADATA, HANDSHAKE, AUTHENTICATE = 3, 17, 36


def set_password(admin, user, password, mechanisms=tuple(SCRAM)):
    changes = [UserScramCredentialUpsertion(user, ScramCredentialInfo(SCRAM[name], 4096), password.encode()) for name in mechanisms]
    admin.alter_user_scram_credentials(changes)[user].result(TIMEOUT)


def delete_user(admin, user):
    admin.alter_user_scram_credentials([UserScramCredentialDeletion(user, code) for code in SCRAM.values()])[user].result(TIMEOUT)


def login_error(address, login):
    """librdkafka's text for a failed login at this address; None if the login succeeds."""
    errors = []
    admin = AdminClient({"bootstrap.servers": address, "log_level": 0, "error_cb": errors.append, **login.librdkafka()})
    for _ in range(TIMEOUT * 5):
        try:
            admin.list_topics(timeout=0.2)
            return None
        except KafkaException:
            admin.poll(0)
        if failed := [error.str() for error in errors if error.code() == KafkaError._AUTHENTICATION]:
            return failed[0]
    raise AssertionError(f"neither a login nor a failure: {errors}")


def total(broker, name, *labels):
    """The sum of a metric's series that have all these labels."""
    samples = [line.rsplit(" ", 1) for line in broker.metrics_page().splitlines() if line.startswith(name + "{")]
    assert samples, name
    return sum(float(value) for series, value in samples if all(label in series for label in labels))


def string(text):
    return struct.pack(">h", len(text)) + text.encode()


class Bare:
    """A connection without TLS and without a client library."""

    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), TIMEOUT)
        self.incoming = self.socket.makefile("rb")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.incoming.close()
        self.socket.close()

    def send(self, *frames):
        self.socket.sendall(b"".join(struct.pack(">i", len(frame)) + frame for frame in frames))

    def receive(self):
        """The next frame, or None if the broker has closed the connection."""
        try:
            size = self.incoming.read(4)
        except ConnectionResetError:
            return None
        return self.incoming.read(struct.unpack(">i", size)[0]) if size else None

    @staticmethod
    def request(key, version, body):
        return struct.pack(">hhi", key, version, 1) + string("bare") + body

    def ask(self, key, version, body):
        self.send(self.request(key, version, body))
        response = self.receive()
        return response and response[4:]

    def log_in(self, user, password):
        """Logs in with PLAIN. Returns the error code."""
        assert self.ask(HANDSHAKE, 1, string("PLAIN"))[:2] == b"\0\0"
        message = f"\0{user}\0{password}".encode()
        return struct.unpack_from(">h", self.ask(AUTHENTICATE, 1, struct.pack(">i", len(message)) + message))[0]

    def is_served(self):
        return self.ask(METADATA, 1, struct.pack(">i", 0)) is not None
