//! The encoding of requests that one node forwards to the controller on another: JSON with the names of their Rust types.

use bytes::Bytes;
use norn_core::controller::{DiskReport, Request, RequestHeader};
use norn_protocol::types::NodeId;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A request as it is forwarded to another node.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Forwarded<R = Request> {
    pub header: Option<RequestHeader>,
    /// Only builds below feature level 5 set this field. The controller ignores it.
    pub capacity: Option<LogCapacity>,
    pub request: R,
}

/// The encoding of [`Request::ReportDisks`]. Norn 0.6 sends and expects it among the requests about the object store.
#[derive(Serialize, Deserialize)]
pub(super) enum EncodedDiskReport {
    Tier {
        #[serde(rename = "Reach")]
        tagged: TaggedDiskReport,
    },
}

#[derive(Serialize, Deserialize)]
pub(super) enum TaggedDiskReport {
    DisksFull(DiskReport),
}

/// How many logs the sender can have open.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct LogCapacity {
    node: NodeId,
    logs_max: usize,
}

/// Why a forwarded request is not executed.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotUnderstood {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("unknown field `{0}`")]
    Field(String),
}

impl Forwarded {
    pub fn encode(&self) -> Bytes {
        let json = if let Request::ReportDisks(report) = self.request {
            let request = EncodedDiskReport::Tier { tagged: TaggedDiskReport::DisksFull(report) };
            serde_json::to_vec(&Forwarded { header: self.header, capacity: self.capacity, request })
        } else {
            serde_json::to_vec(self)
        };
        json.expect("a request can be serialized as JSON").into()
    }

    /// Decodes a request from any version. A request might mean something else without one of its fields, so an unknown field
    /// at any depth is an error. `deny_unknown_fields` is not used, because it could be forgotten on one of the nested types.
    pub fn decode(bytes: &[u8]) -> Result<Forwarded, NotUnderstood> {
        let forwarded = match serde_json::from_slice::<Forwarded>(bytes) {
            Ok(forwarded) => forwarded,
            Err(error) => decode_disk_report(bytes).ok_or(error)?,
        };
        let understood = forwarded.encode();
        if understood[..] == *bytes {
            return Ok(forwarded);
        }
        let sent: Value = serde_json::from_slice(bytes)?;
        let understood: Value = serde_json::from_slice(&understood)?;
        match unknown_field(&sent, &understood) {
            Some(name) => Err(NotUnderstood::Field(name.to_owned())),
            None => Ok(forwarded),
        }
    }
}

fn decode_disk_report(bytes: &[u8]) -> Option<Forwarded> {
    let Forwarded { header, capacity, request } =
        serde_json::from_slice::<Forwarded<EncodedDiskReport>>(bytes).ok()?;
    let EncodedDiskReport::Tier { tagged: TaggedDiskReport::DisksFull(report) } = request;
    Some(Forwarded { header, capacity, request: Request::ReportDisks(report) })
}

/// The first field of `sent` that `understood` lacks.
fn unknown_field<'a>(sent: &'a Value, understood: &Value) -> Option<&'a str> {
    match (sent, understood) {
        (Value::Object(sent), Value::Object(understood)) => sent.iter().find_map(|(name, value)| {
            understood.get(name).map_or(Some(name.as_str()), |known| unknown_field(value, known))
        }),
        (Value::Array(sent), Value::Array(understood)) => {
            sent.iter().zip(understood).find_map(|(value, known)| unknown_field(value, known))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_of(request: &str) -> Option<String> {
        let json = format!(r#"{{"header":null,"capacity":null,"request":{request}}}"#);
        Forwarded::decode(json.as_bytes()).err().map(|error| error.to_string())
    }

    #[test]
    fn a_request_may_lack_newer_fields_but_has_no_unknown_one() {
        let shutdown =
            |more: &str| error_of(&format!(r#"{{"BeginShutdown":{{"node":1,"broker_epoch":2{more}}}}}"#));
        assert_eq!([shutdown(""), shutdown(r#","fence":true"#)], [None, None]);
        assert_eq!(shutdown(r#","unless_last":true"#).unwrap(), "unknown field `unless_last`");
        let nested =
            r#"{"CreatePartitions":{"validate_only":true,"topics":[{"name":"t","total":2,"rack":"a"}]}}"#;
        assert_eq!(error_of(nested).unwrap(), "unknown field `rack`");
        assert!(error_of(r#""Fly""#).unwrap().starts_with("unknown variant `Fly`"));
    }
}
