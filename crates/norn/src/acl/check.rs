//! `norn acl check`. The broker evaluates the ACLs, because only the broker knows its super users and defaults.

use std::net::IpAddr;

use clap::Args;
use norn_core::acl::{AclResponse, Command, Operation, Question};
use norn_core::nodes;
use norn_env::clock::{self, Duration};
use serde_json::json;

use super::selection::{Resources, operation, principal};
use crate::client::{ClientError, Grant};
use crate::columns::Format;
use crate::failed::Failed;
use crate::target::Bootstrap;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// The principal to check, such as alice or User:alice
    #[arg(value_parser = principal)]
    principal: String,
    /// The operation to check, such as read or write
    #[arg(long, short, value_parser = operation)]
    operation: Operation,
    /// The client's IP address; with the default, only ACLs for all hosts apply
    #[arg(long, value_name = "ADDRESS", default_value = "0.0.0.0")]
    host: IpAddr,
    #[command(flatten)]
    resources: Resources,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    at: Bootstrap,
}

pub(super) async fn run(args: &CheckArgs) -> Result<String, Failed> {
    let Ok([(resource_type, name)]) = <[_; 1]>::try_from(args.resources.named()) else {
        return Err(Failed::because("name one resource: --topic, --group, --transactional-id or --cluster"));
    };
    let question = Question {
        principal: args.principal.clone(),
        host: args.host,
        operation: args.operation,
        resource_type,
        name,
    };
    let request = serde_json::to_vec(&Command::CheckAcl(question)).expect("a command serializes to JSON");
    let mut client = args.at.connect().await?;
    let connection = client.any().await?;
    let address = connection.address().to_owned();
    let unknown = || {
        Failed::because(format!(
            "{address} does not know this command: check that it is a Norn broker whose version supports \
             ACLs"
        ))
    };
    let response =
        match clock::timeout_at(clock::now() + RESPONSE_TIMEOUT, connection.call_private(&request)).await {
            Ok(Ok(response)) => response,
            Ok(Err(ClientError::Closed { .. })) => return Err(unknown()),
            Ok(Err(error)) => return Err(error.into()),
            Err(elapsed) => return Err(ClientError::Lost { address, source: elapsed.into() }.into()),
        };
    let Ok(AclResponse::Checked(explanation)) = serde_json::from_slice(&response) else {
        let failure: nodes::NodesResponse = serde_json::from_slice(&response).map_err(|_| unknown())?;
        let what = || "could not check the ACLs".to_owned();
        Grant::cluster(Operation::Describe).check(what, failure.error_code, Some(&failure.error))?;
        return Err(unknown());
    };
    let json = || json!({ "allowed": explanation.allowed, "reason": explanation.reason.to_string(), "mode": explanation.mode });
    let output = args.format.either(json, || format!("{explanation}\n"));
    if explanation.allowed { Ok(output) } else { Err(Failed { output, error: String::new() }) }
}
