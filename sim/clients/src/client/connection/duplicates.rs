//! The part of a connection that sends duplicate requests and drops responses for a [misbehaving](crate::client::misbehaving)
//! client.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::{Connection, Outgoing, QUEUE, Reply, name};
use crate::check::Route;
use crate::client::CallError;
use crate::client::misbehaving::{Duplicate, Original, Sent};

/// A request of a misbehaving client, and the duplicate that was sent just before it.
pub(super) struct Tracked {
    original: Original,
    duplicate: Option<(Duplicate, oneshot::Receiver<Bytes>)>,
}

impl Tracked {
    /// Sometimes queues a duplicate. The caller queues `original` next.
    pub async fn begin(connection: &Connection, original: Original) -> Result<Self, CallError> {
        let drawn =
            connection.who.misbehaving.as_ref().and_then(|misbehaving| misbehaving.lock().before(&original));
        let Some(duplicate) = drawn.filter(|duplicate| serves(connection, duplicate.sent())) else {
            return Ok(Self { original, duplicate: None });
        };

        let Sent { key, version, correlation, bytes, allowed, route, at, .. } = duplicate.sent().clone();
        tracing::debug!(api = name(key, version), first_sent = ?at, broker = connection.broker + 1, "a request is sent again");
        connection.waiting().note_queued(&route.needs, connection.outgoing.capacity() == QUEUE);
        let route = Arc::new(Route { broker: Some(connection.broker), needs: route.needs.clone() });
        let sent = connection.who.history.now();
        let (to, reply) = oneshot::channel();
        let expected = Reply { correlation, key, version, sent, allowed, route, to };
        connection.push(Outgoing { bytes, reply: Some(expected) }).await?;
        Ok(Self { original, duplicate: Some((duplicate, reply)) })
    }

    /// Handles the response to the request, and checks the response to the duplicate. A client that drops a response also closes
    /// its connection.
    pub fn end(self, connection: &Connection, frame: &Bytes) -> Result<(), CallError> {
        let who = &connection.who;
        if let Some((duplicate, mut reply)) = self.duplicate
            && let Some(wrong) = reply.try_recv().ok().and_then(|frame| duplicate.breach(&frame))
        {
            let api = name(duplicate.sent().key, duplicate.sent().version);
            let broker = crate::broker_name(connection.broker);
            who.note_malformed(&format!("a late duplicate of {api} to {broker} {wrong}"));
        }

        // The responses after a dropped one are dropped too, even if they have arrived.
        if connection.has_lost_response() {
            return Err(CallError::Lost);
        }
        let Some(misbehaving) = &who.misbehaving else { return Ok(()) };
        let is_lost = misbehaving.lock().loses(self.original, frame, who.history.now());
        if !is_lost {
            return Ok(());
        }
        tracing::debug!(broker = connection.broker + 1, "the last response is lost");
        connection.waiting().has_lost_response = true;
        connection.close();
        Err(CallError::Lost)
    }
}

/// Whether the broker supports the request. The original may have gone to a broker with other versions.
fn serves(connection: &Connection, sent: &Sent) -> bool {
    connection.versions.get(&sent.key).is_some_and(|(min, max)| (*min..=*max).contains(&sent.version))
}
