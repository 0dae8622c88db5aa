"""The settings under which tests run their nodes. A node's own settings override its profile."""

# The pauses of a busy machine do not count as failures. A killed node is usually noticed at once, by its closed port.
# The election timeout keeps its default: it applies only while there is no leader, so a longer one would only delay each start.
TIMEOUTS = {
    # A node with a new metadata log gets its vote back only after once or twice this time.
    "controller.quorum.fetch.timeout.ms": "5000",
    "controller.quorum.request.timeout.ms": "15000",
    "broker.session.timeout.ms": "30000",
    # A killed node is fenced only after this time if its port resets the controller's dial. Clients' timeouts must be longer.
    "broker.silence.timeout.ms": "10000",
    "log.dir.stall.timeout.ms": "60000",
    "metadata.log.stall.timeout.ms": "60000",
    "offsets.commit.timeout.ms": "30000",
    "share.coordinator.write.timeout.ms": "30000",
    "internal.login.timeout.ms": "60000",
}
# The same for nodes that a test starts from the files in deploy/.
TIMEOUT_VARIABLES = {f"NORN_{name.upper().replace('.', '_')}": value for name, value in TIMEOUTS.items()}

TESTS = {
    **TIMEOUTS,
    # The default on two cores is one thread, which would hide all races between threads. The simulator cannot see those either.
    "num.network.threads": "4",
    # Even an idle client would create a deleted topic again.
    "auto.create.topics.enable": "false",
    # The cleaner replaces files while a test reads them, and takes memory while a test measures it.
    "log.cleaner.enable": "false",
    # A leader that a test has displaced would return at any moment.
    "leader.imbalance.check.interval.seconds": "300",
    # With the default of 50 partitions, the first request of a group waits for hundreds of syncs.
    "offsets.topic.num.partitions": "2",
    "transaction.state.log.num.partitions": "2",
    "share.coordinator.state.topic.num.partitions": "2",
}
# For tests of the defaults themselves, and for earlier releases, which do not know all settings above.
PRODUCTION: dict[str, str] = {}

# Settings that a test adds if it needs them.
AUTO_CREATE = {"auto.create.topics.enable": "true"}
CLEANER = {"log.cleaner.enable": "true"}
# For a test that waits until the cluster notices a node that is frozen or unreachable.
QUICK_DETECTION = {
    "controller.quorum.fetch.timeout.ms": "2000",
    "controller.quorum.request.timeout.ms": "3000",
    "broker.session.timeout.ms": "4000",
}
