//! Answers Kafka requests that arrive as calls between nodes, for the [`Inspector`](crate::Inspector) of any node.
//!
//! A node has no client credentials, and a dedicated controller has no listener. The peer port has admitted the caller as a node of
//! this cluster, so ACLs and quotas do not apply. Only the APIs in [`VERSIONS`] are served: they change nothing, and return
//! neither records, settings nor credentials.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use bytes::Bytes;
use kafka_protocol::messages::ApiKey;
use norn_env::clock::{self, Instant};
use norn_node::rpc::{CallResult, Handler, InspectRequest, InspectResponse};
use norn_protocol::request::RequestHead;

use super::{Access, Call, Client, Context, FrameMemory, footprint, handle_costly, large};
use crate::server::Reply;

/// The served APIs, each with the version to send. Nodes do not negotiate versions, so each must be one that all releases serve.
const VERSIONS: [(ApiKey, i16); 12] = [
    (ApiKey::ListOffsets, 7),
    (ApiKey::OffsetFetch, 9),
    (ApiKey::DescribeGroups, 6),
    (ApiKey::ListGroups, 5),
    (ApiKey::DescribeLogDirs, 4),
    (ApiKey::DescribeCluster, 2),
    (ApiKey::DescribeProducers, 0),
    (ApiKey::DescribeTransactions, 0),
    (ApiKey::ListTransactions, 0),
    (ApiKey::ConsumerGroupDescribe, 1),
    (ApiKey::ShareGroupDescribe, 1),
    // Version 1 would read the whole state of each share-partition, for its own measure of lag.
    (ApiKey::DescribeShareGroupOffsets, 0),
];

/// Returns the version in which to send requests of this API, or `None` if nodes do not serve it to each other.
pub(crate) fn inspected_version(key: ApiKey) -> Option<i16> {
    VERSIONS.iter().find(|(served, _)| *served == key).map(|(_, version)| *version)
}

impl Handler<InspectRequest> for Context {
    async fn handle(&self, request: InspectRequest, deadline: Instant) -> CallResult<InspectRequest> {
        let outcome = clock::timeout_at(deadline, Box::pin(respond(request.frame, self))).await;
        Ok(match outcome {
            Ok(Ok(frame)) => InspectResponse { frame, refusal: String::new() },
            Ok(Err(refusal)) => InspectResponse { frame: Bytes::new(), refusal },
            Err(elapsed) => InspectResponse { frame: Bytes::new(), refusal: elapsed.to_string() },
        })
    }
}

/// Returns the response's frame, or the reason for which a client's connection would be closed.
async fn respond(frame: Bytes, ctx: &Context) -> Result<Bytes, String> {
    let memory = FrameMemory::Call { _permit: ctx.budgets.requests().acquire_beyond(frame.len()) };
    let head = RequestHead::parse(frame).map_err(|error| error.to_string())?;
    let key = served_api(&head)?;
    let size = large::admit(key, &head)?;
    let peer = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
    let client = Arc::new(Client::new(peer, Arc::from(""), ctx.audit.clone()));
    let _charge = footprint::charge(key, &size, &memory, &client, ctx).await?;
    let call = Call {
        key,
        version: head.version,
        head,
        client: client.clone(),
        access: Access::default(),
        quota: None,
        received: clock::now(),
        memory,
        response_bytes_max: ctx.budgets.response_bytes_max(),
    };
    let response = match handle_costly(call, large::is_large(key, &size), ctx).await {
        Reply::Ready(response) => response,
        Reply::Pending(response) => response.await,
        Reply::NoResponse(_) => return Err(format!("{key:?} has no response")),
        Reply::Close(reason) => return Err(reason),
    };
    response.into_frame()
}

fn served_api(head: &RequestHead) -> Result<ApiKey, String> {
    let key = head.api().map_err(|error| error.to_string())?.key;
    if inspected_version(key).is_none() {
        return Err(format!("nodes do not serve {key:?} to each other"));
    }
    Ok(key)
}

#[cfg(test)]
mod tests {
    use bytes::BufMut;
    use norn_protocol::versions;

    use super::*;

    /// Returns the head of a request without a client id, tagged fields or a body.
    fn head(key: ApiKey, version: i16) -> RequestHead {
        let mut frame = Vec::new();
        frame.put_i16(key as i16);
        frame.put_i16(version);
        frame.put_i32(7);
        frame.put_i16(-1);
        frame.put_u8(0);
        RequestHead::parse(frame.into()).unwrap()
    }

    #[test]
    fn each_served_api_has_a_version_that_the_broker_serves() {
        for (key, version) in VERSIONS {
            assert_eq!(served_api(&head(key, version)), Ok(key));
        }
    }

    #[test]
    fn each_api_that_changes_something_or_returns_records_settings_or_credentials_is_refused() {
        let secret = [
            ApiKey::DescribeConfigs,
            ApiKey::DescribeAcls,
            ApiKey::DescribeClientQuotas,
            ApiKey::DescribeUserScramCredentials,
            ApiKey::DescribeDelegationToken,
        ];
        let mut refused = 0;
        for key in (0..200).filter_map(|code: i16| ApiKey::try_from(code).ok()) {
            let Some(range) = versions::range(key) else { continue };
            let name = format!("{key:?}");
            let only_reads =
                name.contains("Describe") || name.starts_with("List") || key == ApiKey::OffsetFetch;
            if !only_reads || secret.contains(&key) {
                assert_eq!(
                    served_api(&head(key, range.max)),
                    Err(format!("nodes do not serve {name} to each other"))
                );
                refused += 1;
            }
        }
        assert!(refused > 40, "{refused} APIs");
    }
}
