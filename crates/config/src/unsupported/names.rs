//! The unsupported settings, grouped by reason.

use norn_core::metadata::ConfigType::{Boolean, Class, Double, Int, List, Long, String};

use super::{UnsupportedGroup, security};

const TOKENS: UnsupportedGroup = UnsupportedGroup {
    reason: "Norn has no delegation tokens",
    is_error: false,
    names: &[
        ("delegation.token.expiry.check.interval.ms", Long, Some("3600000")),
        ("delegation.token.expiry.time.ms", Long, Some("86400000")),
        ("delegation.token.max.lifetime.ms", Long, Some("604800000")),
    ],
};

const CLASSES: UnsupportedGroup = UnsupportedGroup {
    reason: "Norn runs no Java classes",
    is_error: true,
    names: &[
        ("client.quota.callback.class", Class, None),
        ("group.share.assignors", List, Some("simple")),
        (
            "group.share.persister.class.name",
            String,
            Some("org.apache.kafka.server.share.persister.DefaultStatePersister"),
        ),
    ],
};

const REPORTERS: UnsupportedGroup = UnsupportedGroup {
    reason: "Norn runs no Java classes",
    is_error: false,
    names: &[
        ("kafka.metrics.reporters", List, Some("")),
        ("metric.reporters", List, Some("org.apache.kafka.common.metrics.JmxReporter")),
    ],
};

const TRANSACTIONS: UnsupportedGroup = UnsupportedGroup {
    reason: "Norn has no two-phase commit with other systems (KIP-939)",
    is_error: true,
    names: &[("transaction.two.phase.commit.enable", Boolean, Some("false"))],
};

const ASSIGNMENT_INTERVALS: UnsupportedGroup = UnsupportedGroup {
    reason: "Norn assigns as soon as a group or its topics change, as with the value 0",
    is_error: true,
    names: &[
        ("group.consumer.assignment.interval.ms", Int, Some("1000")),
        ("group.share.assignment.interval.ms", Int, Some("1000")),
    ],
};

const ASSIGNMENTS: UnsupportedGroup = UnsupportedGroup {
    reason: "Norn assigns as soon as a group or its topics change",
    is_error: false,
    names: &[
        ("group.consumer.max.assignment.interval.ms", Int, Some("15000")),
        ("group.consumer.min.assignment.interval.ms", Int, Some("0")),
        ("group.consumer.regex.refresh.interval.ms", Int, Some("600000")),
        ("group.share.max.assignment.interval.ms", Int, Some("15000")),
        ("group.share.min.assignment.interval.ms", Int, Some("0")),
    ],
};

const SHARE_STATE: UnsupportedGroup = UnsupportedGroup {
    reason: "Norn writes the state of share groups at once, as complete snapshots, and compacts their topic",
    is_error: false,
    names: &[
        ("share.coordinator.append.linger.ms", Int, Some("-1")),
        ("share.coordinator.cold.partition.snapshot.interval.ms", Int, Some("300000")),
        ("share.coordinator.load.buffer.size", Int, Some("5242880")),
        ("share.coordinator.snapshot.update.records.per.snapshot", Int, Some("500")),
        ("share.coordinator.state.topic.compression.codec", Int, Some("0")),
        ("share.coordinator.state.topic.prune.interval.ms", Int, Some("300000")),
    ],
};

const STREAMS_GROUPS: UnsupportedGroup = UnsupportedGroup {
    reason: "Norn has no streams groups",
    is_error: false,
    names: &[
        ("group.streams.heartbeat.interval.ms", Int, Some("5000")),
        ("group.streams.initial.rebalance.delay.ms", Int, Some("3000")),
        ("group.streams.max.assignment.interval.ms", Int, Some("15000")),
        ("group.streams.max.heartbeat.interval.ms", Int, Some("15000")),
        ("group.streams.max.session.timeout.ms", Int, Some("60000")),
        ("group.streams.max.size", Int, Some("2147483647")),
        ("group.streams.max.standby.replicas", Int, Some("2")),
        ("group.streams.min.assignment.interval.ms", Int, Some("0")),
        ("group.streams.min.heartbeat.interval.ms", Int, Some("5000")),
        ("group.streams.min.session.timeout.ms", Int, Some("45000")),
        ("group.streams.num.standby.replicas", Int, Some("0")),
        ("group.streams.session.timeout.ms", Int, Some("45000")),
    ],
};

const TIERED: UnsupportedGroup = UnsupportedGroup {
    reason: "Norn has tiered storage built in, with the store that remote.log.storage.url names",
    is_error: false,
    names: &[
        ("remote.log.index.file.cache.ttl.ms", Long, Some("900000")),
        ("remote.log.manager.copy.quota.window.num", Int, Some("11")),
        ("remote.log.manager.copy.quota.window.size.seconds", Int, Some("1")),
        ("remote.log.manager.fetch.quota.window.num", Int, Some("11")),
        ("remote.log.manager.fetch.quota.window.size.seconds", Int, Some("1")),
        ("remote.log.manager.task.retry.backoff.max.ms", Long, Some("30000")),
        ("remote.log.manager.task.retry.backoff.ms", Long, Some("500")),
        ("remote.log.manager.task.retry.jitter", Double, Some("0.2")),
        ("remote.log.manager.thread.pool.size", Int, Some("2")),
        ("remote.log.metadata.custom.metadata.max.bytes", Int, Some("128")),
        (
            "remote.log.metadata.manager.class.name",
            String,
            Some("org.apache.kafka.server.log.remote.metadata.storage.TopicBasedRemoteLogMetadataManager"),
        ),
        ("remote.log.metadata.manager.class.path", String, None),
        ("remote.log.metadata.manager.impl.prefix", String, Some("rlmm.config.")),
        ("remote.log.metadata.manager.listener.name", String, None),
        ("remote.log.reader.max.pending.tasks", Int, Some("100")),
        ("remote.log.storage.manager.class.name", String, None),
        ("remote.log.storage.manager.class.path", String, None),
        ("remote.log.storage.manager.impl.prefix", String, Some("rsm.config.")),
    ],
};

const THREADS: UnsupportedGroup = UnsupportedGroup {
    reason: "Norn runs all tasks on one pool of num.network.threads",
    is_error: false,
    names: &[
        ("group.coordinator.append.linger.ms", Int, Some("-1")),
        ("group.coordinator.background.threads", Int, Some("2")),
        ("group.coordinator.threads", Int, Some("4")),
        ("share.coordinator.threads", Int, Some("1")),
        ("num.replica.alter.log.dirs.threads", Int, None),
    ],
};

const REPLICATION: UnsupportedGroup = UnsupportedGroup {
    reason: "Norn has its own replication protocol, which has no such setting",
    is_error: false,
    names: &[
        ("controlled.shutdown.enable", Boolean, Some("true")),
        ("controller.socket.timeout.ms", Int, Some("30000")),
        ("initial.broker.registration.timeout.ms", Int, Some("60000")),
        ("replica.fetch.backoff.ms", Int, Some("1000")),
        ("replica.fetch.max.bytes", Int, Some("1048576")),
        ("replica.fetch.min.bytes", Int, Some("1")),
        ("replica.fetch.response.max.bytes", Int, Some("10485760")),
        ("replica.fetch.wait.max.ms", Int, Some("500")),
        ("replica.high.watermark.checkpoint.interval.ms", Long, Some("5000")),
        ("replica.socket.receive.buffer.bytes", Int, Some("65536")),
        ("replica.socket.timeout.ms", Int, Some("30000")),
        ("request.timeout.ms", Int, Some("30000")),
        ("socket.connection.setup.timeout.max.ms", Long, Some("30000")),
        ("socket.connection.setup.timeout.ms", Long, Some("10000")),
        ("unclean.leader.election.interval.ms", Long, Some("300000")),
    ],
};

const QUORUM: UnsupportedGroup = UnsupportedGroup {
    reason: "Norn's metadata quorum has its own log and protocol",
    is_error: false,
    names: &[
        ("controller.performance.always.log.threshold.ms", Long, Some("2000")),
        ("controller.performance.sample.period.ms", Long, Some("60000")),
        ("controller.quorum.append.linger.ms", Int, Some("25")),
        ("controller.quorum.auto.join.enable", Boolean, Some("false")),
        ("controller.quorum.fetch.max.bytes", Int, Some("1048576")),
        ("controller.quorum.fetch.snapshot.max.bytes", Int, Some("1048576")),
        ("controller.quorum.retry.backoff.ms", Int, Some("20")),
        ("early.start.listeners", List, None),
        ("internal.metadata.delete.delay.millis", Long, Some("60000")),
        ("internal.metadata.log.segment.bytes", Int, None),
        ("internal.metadata.max.batch.size.in.bytes", Int, Some("8388608")),
        ("metadata.log.max.record.bytes.between.snapshots", Long, Some("20971520")),
        ("metadata.log.max.snapshot.interval.ms", Long, Some("3600000")),
        ("metadata.log.segment.bytes", Int, Some("1073741824")),
        ("metadata.log.segment.ms", Long, Some("604800000")),
        ("metadata.max.idle.interval.ms", Int, Some("500")),
        ("metadata.max.retention.bytes", Long, Some("104857600")),
        ("metadata.max.retention.ms", Long, Some("604800000")),
        ("server.max.startup.time.ms", Long, Some("9223372036854775807")),
        ("unstable.api.versions.enable", Boolean, Some("false")),
        ("unstable.feature.versions.enable", Boolean, Some("false")),
    ],
};

const QUOTAS: UnsupportedGroup = UnsupportedGroup {
    reason: "Norn throttles replication without windows",
    is_error: false,
    names: &[
        ("alter.log.dirs.replication.quota.window.num", Int, Some("11")),
        ("alter.log.dirs.replication.quota.window.size.seconds", Int, Some("1")),
        ("replication.quota.window.num", Int, Some("11")),
        ("replication.quota.window.size.seconds", Int, Some("1")),
    ],
};

const METRICS: UnsupportedGroup = UnsupportedGroup {
    reason: "Norn serves its metrics at /metrics",
    is_error: false,
    names: &[
        ("kafka.metrics.polling.interval.secs", Int, Some("10")),
        ("metrics.num.samples", Int, Some("2")),
        ("metrics.recording.level", String, Some("INFO")),
        ("metrics.sample.window.ms", Long, Some("30000")),
        ("telemetry.max.bytes", Int, Some("1048576")),
    ],
};

const SOCKETS: UnsupportedGroup = UnsupportedGroup {
    reason: "the operating system sizes sockets by itself",
    is_error: false,
    names: &[
        ("socket.listen.backlog.size", Int, Some("50")),
        ("socket.receive.buffer.bytes", Int, Some("102400")),
        ("socket.send.buffer.bytes", Int, Some("102400")),
    ],
};

const STORAGE: UnsupportedGroup = UnsupportedGroup {
    reason: "Norn's storage works without it",
    is_error: false,
    names: &[
        ("log.dir.failure.timeout.ms", Long, Some("30000")),
        ("log.flush.offset.checkpoint.interval.ms", Int, Some("60000")),
        ("log.flush.start.offset.checkpoint.interval.ms", Int, Some("60000")),
        ("log.initial.task.delay.ms", Long, Some("30000")),
    ],
};

const CORDONS: UnsupportedGroup = UnsupportedGroup {
    reason: "Norn places new replicas in all directories of log.dirs",
    is_error: true,
    names: &[("cordoned.log.dirs", List, Some(""))],
};

const COMPRESSION: UnsupportedGroup = UnsupportedGroup {
    reason: "Norn does not compress its internal topics",
    is_error: false,
    names: &[("offsets.topic.compression.codec", Int, Some("0"))],
};

const REQUESTS: UnsupportedGroup = UnsupportedGroup {
    reason: "Norn has no such queue or cache",
    is_error: false,
    names: &[
        ("delete.records.purgatory.purge.interval.requests", Int, Some("1")),
        ("fetch.purgatory.purge.interval.requests", Int, Some("1000")),
        ("offsets.load.buffer.size", Int, Some("5242880")),
        ("producer.purgatory.purge.interval.requests", Int, Some("1000")),
        ("share.fetch.purgatory.purge.interval.requests", Int, Some("1000")),
    ],
};

/// All groups.
pub(crate) const UNSUPPORTED: &[UnsupportedGroup] = &[
    security::CLASSES,
    security::KERBEROS,
    security::OWN_LOGIN,
    security::TOKEN_KEY,
    TOKENS,
    CLASSES,
    REPORTERS,
    TRANSACTIONS,
    ASSIGNMENT_INTERVALS,
    ASSIGNMENTS,
    SHARE_STATE,
    STREAMS_GROUPS,
    TIERED,
    THREADS,
    REPLICATION,
    QUORUM,
    QUOTAS,
    METRICS,
    SOCKETS,
    STORAGE,
    CORDONS,
    COMPRESSION,
    REQUESTS,
];
