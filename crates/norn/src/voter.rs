//! `norn node demote`: removes a node's vote in the metadata quorum (KIP-853).

use clap::Args;
use kafka_protocol::messages::RemoveRaftVoterRequest;
use norn_core::acl::Operation;
use norn_core::nodes::listed;
use norn_protocol::NodeId;
use serde_json::json;

use crate::client::{Client, ClientError, Grant};
use crate::failed::Failed;
use crate::preview::{Preview, check_cluster_grant};
use crate::target::Bootstrap;
use crate::{cluster, health_issues};

#[derive(Debug, Args)]
pub struct DemoteArgs {
    /// The node's node.id
    #[arg(value_parser = clap::value_parser!(i32).range(0..))]
    id: i32,
    #[command(flatten)]
    preview: Preview,
    #[command(flatten)]
    at: Bootstrap,
}

pub async fn demote(args: DemoteArgs) -> Result<String, Failed> {
    let DemoteArgs { id, preview, at } = args;
    let mut client = at.connect().await?;
    let what = format!("could not demote node {id}");
    let Some(quorum) = cluster::quorum(&mut client).await? else {
        return Err(Failed::because(format!("{what}: the metadata quorum has no leader")));
    };
    let mut others: Vec<NodeId> =
        quorum.current_voters.iter().map(|voter| NodeId(voter.replica_id.0)).collect();
    others.retain(|node| node.0 != id);
    others.sort_unstable();
    let voters = listed(others.iter().copied());

    let Some(voter) = quorum.current_voters.iter().find(|voter| voter.replica_id.0 == id) else {
        return Err(Failed::because(format!("node {id} is not a voter; voters: {voters}")));
    };
    if others.is_empty() {
        return Err(Failed::because(format!("{what}: it is the only voter; first run `norn node add`")));
    }

    if preview.dry_run {
        check_cluster_grant(&mut client, Operation::Alter, &what).await?;
        let mut down = fenced_nodes(&mut client).await?;
        down.retain(|node| others.contains(node));
        if 2 * down.len() >= others.len() {
            let down = listed(down);
            return Err(Failed::because(format!(
                "{what}: the change needs a majority of the voters {voters}, and of these {down} are down: start or demote them first"
            )));
        }
    } else {
        let request = RemoveRaftVoterRequest::default()
            .with_cluster_id(None)
            .with_voter_id(id)
            .with_voter_directory_id(voter.replica_directory_id);
        let response = client.call(&request).await?;
        Grant::cluster(Operation::Alter).check(
            || what,
            response.error_code,
            response.error_message.as_deref(),
        )?;
    }
    let text = || format!("{} node {id}; voters: {voters}\n", preview.verb("demote", "demoted"));
    Ok(preview.report(|| json!({ "node": id, "voters": others }), text))
}

/// Returns the brokers and dedicated controllers that have no session with the controller.
async fn fenced_nodes(client: &mut Client) -> Result<Vec<NodeId>, ClientError> {
    let response = client.call(&health_issues::request()).await?;
    let brokers = response.brokers.iter().filter(|broker| broker.is_fenced).map(|broker| broker.broker_id.0);
    let controllers = cluster::controllers(&response).into_iter().filter(|(.., is_fenced)| *is_fenced);
    Ok(brokers.chain(controllers.map(|(node, ..)| node)).map(NodeId).collect())
}
