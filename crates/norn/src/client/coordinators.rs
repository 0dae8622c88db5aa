//! Finds the coordinators of many groups or transactional ids at once.

use kafka_protocol::messages::FindCoordinatorRequest;
use norn_core::acl::Operation;
use norn_core::txn::TRANSACTION_STATE_TOPIC;
use norn_protocol::ErrorCode;

use super::{ByCoordinator, Client, ClientError, Grant, Leaders, str_bytes};

/// From this version on, FindCoordinator takes several keys.
const BATCHES_SINCE: i16 = 4;
const KEYS_PER_REQUEST: usize = 1000;

/// What a coordinator manages, with its key type in FindCoordinator.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Coordinated {
    Group = 0,
    Transaction = 1,
}

impl Coordinated {
    /// Sorts the names by their coordinators. A name without one leaves an error instead. A denial names `operation`, which is what
    /// the caller is about to do.
    pub async fn find(
        self,
        client: &mut Client,
        names: &[String],
        operation: Operation,
        errors: &mut Vec<ClientError>,
    ) -> Result<ByCoordinator, ClientError> {
        let mut coordinators = ByCoordinator::new();
        if names.len() == 1 || client.any().await?.version_of::<FindCoordinatorRequest>()? < BATCHES_SINCE {
            for name in names {
                let found = match self {
                    Coordinated::Group => client.coordinator(name, operation).await,
                    Coordinated::Transaction => client.transaction_coordinator(name, operation).await,
                };
                match found {
                    Ok(coordinator) => coordinators.entry(coordinator).or_default().push(name.clone()),
                    Err(error) => errors.push(error),
                }
            }
            return Ok(coordinators);
        }

        // The client learns the coordinators' addresses from the metadata.
        client.brokers().await?;
        for names in names.chunks(KEYS_PER_REQUEST) {
            let keys = names.iter().map(|name| str_bytes(name)).collect();
            let request =
                FindCoordinatorRequest::default().with_key_type(self as i8).with_coordinator_keys(keys);
            for found in client.call(&request).await?.coordinators {
                let name = found.key.as_str();
                let what = || format!("could not find the coordinator of {} {name}", self.noun());
                let grant = match self {
                    Coordinated::Group => Grant::group(operation, name),
                    Coordinated::Transaction => Grant::transactional_id(operation, name),
                };
                match grant.check(what, found.error_code, found.error_message.as_deref()) {
                    Ok(()) => coordinators.entry(found.node_id.0).or_default().push(name.to_owned()),
                    Err(error) => errors.push(error),
                }
            }
        }
        Ok(coordinators)
    }

    /// Returns the leaders of the coordinators' topic, which has no partitions before its first use. Fails if a partition has no
    /// leader: no broker lists the names in such a partition, and none reports an error for them. Also fails if the client may not
    /// describe the topic.
    pub async fn all_coordinators(self, client: &mut Client) -> Result<Leaders, ClientError> {
        let topic = match self {
            Coordinated::Group => "__consumer_offsets",
            Coordinated::Transaction => TRANSACTION_STATE_TOPIC,
        };
        let leaders = match Leaders::read(client, [topic], Operation::Describe).await {
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => Leaders::default(),
            read => read?,
        };
        match leaders.leaderless() {
            0 => Ok(leaders),
            offline => Err(self
                .some_missing(format!("{offline} of {} partitions of {topic} are offline", leaders.total()))),
        }
    }

    /// Returns the error of a listing that may lack names for this reason.
    pub fn some_missing(self, reason: String) -> ClientError {
        ClientError::Rejected {
            what: format!("some {}s may be missing", self.noun()),
            code: ErrorCode::CoordinatorNotAvailable,
            message: Some(reason),
        }
    }

    fn noun(self) -> &'static str {
        match self {
            Coordinated::Group => "group",
            Coordinated::Transaction => "transactional id",
        }
    }
}
