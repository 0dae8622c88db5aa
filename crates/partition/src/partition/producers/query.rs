//! Asks the leader for the producer state from before a follower's log, while the follower lacks it. The leader may itself be
//! waiting for the object store, so replication continues in the meantime.

use futures::{FutureExt, future::BoxFuture};
use norn_core::{producer::ProducerTable, replica::Replica};
use norn_env::backoff::Backoff;
use norn_env::clock::{self, Duration};
use norn_env::stall::{Awaited, Retries};
use norn_node::{controller::Controller, rpc::ReadProducersRequest};
use norn_protocol::types::{NodeId, Offset};

use crate::partition::context::PartitionContext;

/// The timeout for the leader's response.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);
/// The backoff between two requests.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// A follower's question to its leader. It is boxed, since most partitions never have one.
#[derive(Default)]
pub(in crate::partition) struct ProducerQuery(Option<Box<Query>>);

struct Query {
    request: ReadProducersRequest,
    call: BoxFuture<'static, ProducerTable>,
    response: Option<ProducerTable>,
}

impl ProducerQuery {
    /// Returns the producer state from before this offset once the current leader has sent it. Until then, it keeps a request
    /// in flight.
    pub fn ask(
        &mut self,
        context: &PartitionContext,
        replica: &Replica,
        before: Offset,
    ) -> Option<ProducerTable> {
        let (Some(followed), Some(partition)) = (replica.followed(), replica.partition()) else {
            self.cancel();
            return None;
        };
        let request = ReadProducersRequest {
            topic: context.id.topic_id.0.as_bytes().to_vec(),
            partition: context.id.partition,
            leader_epoch: partition.leader_epoch.0,
            before: before.0,
        };
        if self.0.as_ref().is_none_or(|query| query.request != request) {
            let call = ask_until_known(context.controller.clone(), followed.leader, request.clone()).boxed();
            self.0 = Some(Box::new(Query { request, call, response: None }));
        }
        self.0.take_if(|query| query.response.is_some())?.response
    }

    pub fn cancel(&mut self) {
        self.0 = None;
    }

    pub fn is_asking(&self) -> bool {
        self.0.as_ref().is_some_and(|query| query.response.is_none())
    }

    /// Waits for the leader's response. Pending forever without a question. Cancel-safe.
    pub async fn answered(&mut self) {
        match &mut self.0 {
            Some(query) if query.response.is_none() => {
                let response = query.call.as_mut().await;
                query.response = Some(response);
            }
            _ => std::future::pending().await,
        }
    }
}

async fn ask_until_known(
    controller: Controller,
    leader: NodeId,
    request: ReadProducersRequest,
) -> ProducerTable {
    let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
    let mut retries = Retries::begin("read the leader's producers", Awaited::Anything);
    loop {
        let response = controller.calls().ask(leader, request.clone(), clock::now() + ASK_TIMEOUT).await;
        let producers = response.and_then(|response| ProducerTable::decode(&response.snapshot).ok());
        if let Some(known) = producers.filter(|producers| producers.unknown_below().is_none()) {
            return known;
        }
        retries.pause(backoff.next_pause()).await;
    }
}
