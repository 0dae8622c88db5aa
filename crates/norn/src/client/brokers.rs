//! Sends requests to several brokers at once. The code that reads offsets, sizes, groups and transactions needs only this
//! interface, so the commands and the status page share it.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::protocol::Request;

use super::{Client, ClientError};

/// The names of groups or transactional ids, by the broker that coordinates them.
pub type ByCoordinator = BTreeMap<i32, Vec<String>>;

/// A way to reach each broker of a cluster by its id.
pub trait Brokers {
    /// Sends a request to each of these brokers at once. A broker that does not answer leaves an error in `worst`.
    fn call_each<R: Request>(
        &mut self,
        requests: BTreeMap<i32, R>,
        worst: &mut Option<ClientError>,
    ) -> impl Future<Output = Vec<(i32, R::Response)>>;

    /// Returns the version in which this broker gets requests of type `R`.
    fn version_of<R: Request>(&mut self, broker: i32) -> impl Future<Output = Result<i16, ClientError>>;
}

impl Brokers for Client {
    async fn call_each<R: Request>(
        &mut self,
        requests: BTreeMap<i32, R>,
        worst: &mut Option<ClientError>,
    ) -> Vec<(i32, R::Response)> {
        Client::call_each(self, requests, worst).await
    }

    async fn version_of<R: Request>(&mut self, broker: i32) -> Result<i16, ClientError> {
        self.broker(broker).await?.version_of::<R>()
    }
}

/// Sends the same request to each of these brokers.
pub async fn call_all<R: Request + Clone>(
    brokers: &mut impl Brokers,
    ids: &[i32],
    request: R,
    errors: &mut Vec<ClientError>,
) -> Vec<(i32, R::Response)> {
    let requests = ids.iter().map(|id| (*id, request.clone())).collect();
    let mut worst = None;
    let responses = brokers.call_each(requests, &mut worst).await;
    errors.extend(worst);
    responses
}

/// The response to a request about several names.
pub struct Batch<T> {
    pub coordinator: i32,
    pub names: Vec<String>,
    pub response: T,
}

/// Asks the coordinators about their names, with at most `names_max` in a request. The coordinators work concurrently, and one that
/// fails gets no further request.
pub async fn call_in_batches<R: Request>(
    brokers: &mut impl Brokers,
    names: &ByCoordinator,
    names_max: usize,
    request: fn(&[String]) -> R,
    errors: &mut Vec<ClientError>,
) -> Vec<Batch<R::Response>> {
    let mut responsive: BTreeSet<i32> = names.keys().copied().collect();
    let mut batches = Vec::new();
    for round in 0.. {
        let mut requests = BTreeMap::new();
        let mut requested = BTreeMap::new();
        for coordinator in std::mem::take(&mut responsive) {
            if let Some(chunk) = names[&coordinator].chunks(names_max).nth(round) {
                requests.insert(coordinator, request(chunk));
                requested.insert(coordinator, chunk.to_vec());
            }
        }
        if requests.is_empty() {
            break;
        }

        let mut worst = None;
        let responses = brokers.call_each(requests, &mut worst).await;
        errors.extend(worst);
        for (coordinator, response) in responses {
            responsive.insert(coordinator);
            let names = requested.remove(&coordinator).unwrap_or_default();
            batches.push(Batch { coordinator, names, response });
        }
    }
    batches
}
