//! Rejects records that retention would delete right after their acknowledgement. A restored or copied record keeps its timestamp,
//! but a new topic has the default retention.

use crate::client::Client;
use crate::configs::Resource;
use crate::retention::Retention;

/// The age at which a topic's records expire.
pub struct Expiry {
    topic: String,
    retention_ms: i64,
}

impl Expiry {
    /// Returns `None` if the producer's timestamps expire no records, or if the topic's settings cannot be read. A producer needs no
    /// permission to read them.
    pub async fn of(client: &mut Client, topic: &str) -> Option<Expiry> {
        let settings = Resource::Topic(topic).settings(client).await.ok()?;
        let value = |name: &str| settings.iter().find(|setting| setting.name == name)?.value.as_deref();
        let retention_ms = Retention::of(&settings).ms?;
        let keeps_timestamps = value("message.timestamp.type")? == "CreateTime";
        keeps_timestamps.then(|| Expiry { topic: topic.to_owned(), retention_ms })
    }

    /// Checks a record's timestamp. A negative one means that the record has none.
    pub fn check(&self, timestamp: i64, now_ms: i64) -> Result<(), String> {
        let Expiry { topic, retention_ms } = self;
        if timestamp < 0 || now_ms.saturating_sub(timestamp) <= *retention_ms {
            return Ok(());
        }
        Err(format!(
            "the record is older than the topic's retention.ms={retention_ms}, so the broker would delete it: run \
             `norn topic config {topic} retention.ms=-1`, or add --allow-expired"
        ))
    }
}
