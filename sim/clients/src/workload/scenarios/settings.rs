//! Dynamic settings: changes that must be rejected, and the precedence of topic, broker and cluster (KIP-226).

use kafka_protocol::ResponseError::{self, *};
use kafka_protocol::messages::CreateTopicsRequest;
use norn_env::clock;

use super::session::{CLUSTER, KNOWN_WITHIN, Session, Stop, ensure};
use crate::workload::requests::{self, APPEND, BROKER, Edit, Resource, SET, SUBTRACT, TOPIC};

/// An invalid edit gets Kafka's error, and the valid edit before it has no effect.
pub async fn invalid(session: &mut Session) -> Result<(), Stop> {
    let name = session.name.clone();
    let node = (session.broker + 1).to_string();
    let topic = (TOPIC, name.as_str());
    let broker = (BROKER, node.as_str());
    let set = |name, value| (SET, name, Some(value));
    let valid = set("retention.bytes", "777777");
    let never_synced = [set("flush.mode", "async"), set("log.flush.interval.ms", "5")];
    let cases: [(ResponseError, Resource<'_>, &[Edit<'_>]); 22] = [
        (InvalidConfig, topic, &[valid, set("segment.bytes", "1")]),
        (InvalidConfig, topic, &[valid, set("segment.bytes", "99999999999")]),
        (InvalidConfig, topic, &[valid, set("preallocate", "perhaps")]),
        (InvalidConfig, topic, &[valid, set("min.cleanable.dirty.ratio", "1.5")]),
        (InvalidConfig, topic, &[valid, set("compression.type", "zip")]),
        (InvalidConfig, topic, &[valid, set("compression.gzip.level", "0")]),
        (
            InvalidConfig,
            topic,
            &[valid, set("min.compaction.lag.ms", "9"), set("max.compaction.lag.ms", "8")],
        ),
        (InvalidConfig, topic, &[valid, set("flush.mode", "async"), set("flush.ms", "5")]),
        (InvalidConfig, topic, &[valid, (APPEND, "cleanup.policy", Some("shred"))]),
        (InvalidConfig, topic, &[valid, (APPEND, "retention.ms", Some("1"))]),
        (InvalidRequest, topic, &[valid, valid]),
        (InvalidRequest, topic, &[valid, (SET, "retention.ms", None)]),
        (InvalidRequest, topic, &[valid, (9, "retention.ms", Some("1"))]),
        (UnknownTopicOrPartition, (TOPIC, "never"), &[valid]),
        (InvalidRequest, (99, "never"), &[valid]),
        (InvalidRequest, (BROKER, "one"), &[valid]),
        (InvalidRequest, broker, &[set("node.id", "9")]),
        (InvalidRequest, broker, &[set("num.io.threads", "99")]),
        (InvalidRequest, broker, &[set("log.roll.ms", "soon")]),
        (InvalidRequest, broker, &never_synced),
        (InvalidRequest, CLUSTER, &never_synced),
        (InvalidRequest, CLUSTER, &[(SET, "log.roll.ms", None)]),
    ];
    for (error, resource, edits) in cases {
        session.expect(Some(error), (1, requests::alter(resource, edits))).await?;
        // CreateTopics must reject the same invalid settings.
        if error == InvalidConfig && edits.iter().all(|edit| edit.0 == SET) {
            session.expect(Some(error), (4, creation_with(edits))).await?;
        }
    }
    for (error, resource) in
        [(InvalidTopicException, (TOPIC, "never/ever")), (InvalidRequest, (BROKER, "99"))]
    {
        session.expect(Some(error), (4, requests::describe(resource, valid.1))).await?;
    }
    ensure(
        session.setting(topic, valid.1).await?.as_deref() != valid.2,
        "a part of a rejected change is in effect",
    )
}

/// Validates the creation of a topic with the values of these edits.
fn creation_with(edits: &[Edit<'_>]) -> CreateTopicsRequest {
    let configs = edits.iter().map(|&(_, name, value)| requests::config(name, value));
    let topic = requests::topic("never", 1).with_replication_factor(1);
    requests::create(topic.with_configs(configs.collect())).with_validate_only(true)
}

/// Checks that the topic's value overrides the broker's, which overrides the cluster default. Removing a value restores the next
/// one. An edit of a list starts from the value that the topic inherits.
pub async fn layered(session: &mut Session) -> Result<(), Stop> {
    let name = session.name.clone();
    let node = (session.broker + 1).to_string();
    let topic = (TOPIC, name.as_str());
    let broker = (BROKER, node.as_str());
    let of_topic = "max.message.bytes";
    let of_broker = "message.max.bytes";
    for (resource, setting, value, effective) in [
        (broker, of_broker, Some("900002"), "900002"),
        (CLUSTER, of_broker, Some("900001"), "900002"),
        (topic, of_topic, Some("900003"), "900003"),
        (topic, of_topic, None, "900002"),
        (broker, of_broker, None, "900001"),
    ] {
        session.set(resource, setting, value).await?;
        let own = session.setting(resource, setting).await?;
        ensure(
            own.as_deref() == value.or(Some(effective)),
            format!("{setting} of {resource:?} is {own:?}, not {value:?}"),
        )?;
        let found = session.setting(topic, of_topic).await?;
        ensure(
            found.as_deref() == Some(effective),
            format!("{of_topic} is {found:?}, not {effective}, after a change of {resource:?}"),
        )?;
    }
    for (operation, effective) in [(APPEND, "delete,compact"), (SUBTRACT, "delete")] {
        let request = requests::alter(topic, &[(operation, "cleanup.policy", Some("compact"))]);
        session.expect(None, (1, request)).await?;
        clock::sleep(KNOWN_WITHIN).await;
        let found = session.setting(topic, "cleanup.policy").await?;
        ensure(found.as_deref() == Some(effective), format!("cleanup.policy is {found:?}, not {effective}"))?;
    }
    Ok(())
}
