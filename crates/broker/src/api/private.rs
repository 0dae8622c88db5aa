//! Norn's private API (key 30000): the commands for nodes, mirrors and tiered storage, and `norn acl check`, as JSON.

use std::sync::Arc;

use bytes::Bytes;
use norn_config::{Config, InternalReplicas};
use norn_core::{
    acl::{self, Operation, Principal, Resource},
    controller::Failure,
    mirror,
    nodes::{Command, DefaultFactor, NodesResponse},
};
use norn_env::clock::{self, Duration};
use norn_protocol::{ErrorCode, private};

use super::{
    Access, Change, Client, Context,
    common::{
        admin::change::end_next,
        authorization::{access::failure, recheck},
    },
    private_mirror, private_tier,
};
use crate::{
    nodes,
    server::{Reply, Response},
};

/// How long a command may take. After that, its client retries on another broker.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// The size limit of a command, far above what any command needs. It bounds the memory for parsing, and the error that quotes the
/// request.
const COMMAND_BYTES_MAX: usize = 1024;
/// The size limit of a check of ACLs, which contains a principal and a resource's name, and of a restore with its settings.
const CHECK_BYTES_MAX: usize = 16 << 10;

enum AnyCommand {
    Nodes(Command),
    Acl(acl::Command),
    Mirror(mirror::api::Command),
    Tier(norn_core::tier::api::Command),
}

impl AnyCommand {
    /// The operation on the cluster that the command needs.
    fn operation(&self) -> Operation {
        match self {
            AnyCommand::Mirror(command) => private_mirror::operation(command),
            AnyCommand::Tier(command) => private_tier::operation(command),
            AnyCommand::Acl(acl::Command::CheckAcl(_))
            | AnyCommand::Nodes(Command::List {} | Command::PlanBalance {}) => Operation::Describe,
            AnyCommand::Nodes(
                Command::Add { .. }
                | Command::Remove { .. }
                | Command::CancelRemoval { .. }
                | Command::Drain { .. }
                | Command::Undrain { .. }
                | Command::Balance {}
                | Command::CancelBalance { .. },
            ) => Operation::Alter,
        }
    }
}

pub(super) async fn handle(frame: &Bytes, client: &Arc<Client>, ctx: &Context) -> Reply {
    let head = match private::parse_request(frame) {
        Ok(head) => head,
        Err(error) => return Reply::Close(error.to_string()),
    };
    let correlation = head.correlation;
    let command = match parse(&head.body) {
        Ok(command) => command,
        Err(reason) => {
            return invalid(correlation, format!("this broker does not understand the command: {reason}"));
        }
    };
    let access = Access::new(&ctx.authorizer, client.principal(), client.peer, &head);
    let rules = access.rules();
    if let Err(error) = access.check(command.operation(), Resource::CLUSTER).await {
        let Failure { code, message } = failure(error);
        let message = format!("{message} The command needs {} on the cluster.", command.operation());
        return Reply::Ready(respond(correlation, Err(Failure { code, message })));
    }
    match command {
        AnyCommand::Mirror(command) => {
            let response = private_mirror::execute(command, client.clone(), ctx.mirrors.clone());
            let reply = Reply::Pending(Box::pin(async move { encode(correlation, &response.await) }));
            recheck::at_its_turn(reply, access.take_grants(rules))
        }
        AnyCommand::Tier(command) => {
            let response = private_tier::execute(command, client.clone(), ctx.tier_admin.clone());
            let reply = Reply::Pending(Box::pin(async move { encode(correlation, &response.await) }));
            recheck::at_its_turn(reply, access.take_grants(rules))
        }
        AnyCommand::Nodes(command) => recheck::at_its_turn(
            execute_for_nodes(correlation, command, client, ctx),
            access.take_grants(rules),
        ),
        AnyCommand::Acl(acl::Command::CheckAcl(question)) => match Principal::parse(&question.principal) {
            Some(principal) => {
                let explanation = ctx.authorizer.explain(&principal, &question).await;
                Reply::Ready(encode(correlation, &acl::AclResponse::Checked(explanation)))
            }
            None => invalid(correlation, "a principal has the form User:NAME".to_owned()),
        },
    }
}

fn execute_for_nodes(correlation: i32, command: Command, client: &Arc<Client>, ctx: &Context) -> Reply {
    let controller = ctx.controller.clone();
    let meter = ctx.meter.clone();
    let listener = client.listener.clone();
    let factors = default_factors(&ctx.config);
    let deadline = clock::now() + COMMAND_TIMEOUT;
    let change = described(command).map(|what| Change::new(client, what));
    Reply::Pending(Box::pin(async move {
        let outcome = nodes::execute(command, &controller, &meter, &factors, &listener, deadline).await;
        respond(correlation, end_next(&mut change.into_iter(), outcome))
    }))
}

/// Describes the command's change for the audit log. Returns `None` for a read-only command.
fn described(command: Command) -> Option<String> {
    if command.is_read_only() {
        return None;
    }
    Some(match command {
        Command::List {} | Command::PlanBalance {} => return None,
        Command::Add { node, .. } => format!("give node {node} a vote"),
        Command::Remove { node, .. } => format!("remove node {node}"),
        Command::CancelRemoval { node, .. } => format!("cancel the removal of node {node}"),
        Command::Drain { node, .. } => format!("drain node {node}"),
        Command::Undrain { node, .. } => format!("undrain node {node}"),
        Command::Balance {} => "balance the replicas".to_owned(),
        Command::CancelBalance { .. } => "cancel the balance".to_owned(),
    })
}

fn default_factors(config: &Config) -> [DefaultFactor; 4] {
    let topics = config.internal_topics();
    let internal = |setting, replicas: InternalReplicas| DefaultFactor {
        setting,
        replicas: replicas.required,
        topic: Some(replicas.topic),
    };
    let replicas = config.topics.default_replication_factor.unsigned_abs().into();
    [
        DefaultFactor { setting: "default.replication.factor", replicas, topic: None },
        internal("offsets.topic.replication.factor", topics.offsets),
        internal("transaction.state.log.replication.factor", topics.transactions),
        internal("share.coordinator.state.topic.replication.factor", topics.share_state),
    ]
}

fn parse(body: &[u8]) -> Result<AnyCommand, String> {
    if let Some(Ok(command)) = (body.len() <= CHECK_BYTES_MAX).then(|| serde_json::from_slice(body)) {
        return Ok(AnyCommand::Acl(command));
    }
    if let Some(Ok(command)) = (body.len() <= CHECK_BYTES_MAX).then(|| serde_json::from_slice(body)) {
        return Ok(AnyCommand::Tier(command));
    }
    if let Some(command) = private_mirror::parse(body) {
        return command.map(AnyCommand::Mirror);
    }
    if body.len() > COMMAND_BYTES_MAX {
        return Err(format!("it is longer than {COMMAND_BYTES_MAX} bytes"));
    }
    serde_json::from_slice(body).map(AnyCommand::Nodes).map_err(|error| error.to_string())
}

fn invalid(correlation: i32, message: String) -> Reply {
    Reply::Ready(respond(correlation, Err(Failure { code: ErrorCode::InvalidRequest, message })))
}

fn respond(correlation: i32, outcome: Result<NodesResponse, Failure>) -> Response {
    encode(correlation, &outcome.unwrap_or_else(NodesResponse::from))
}

fn encode(correlation: i32, response: &impl serde::Serialize) -> Response {
    let body = serde_json::to_vec(response).expect("an answer always serializes to JSON");
    Response::bytes(private::encode_response(correlation, &body))
}
