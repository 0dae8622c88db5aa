//! Norn's private API (key 30000): the commands for nodes, as JSON.

use bytes::Bytes;
use norn_core::{
    controller::Failure,
    nodes::{Answer, Command, DefaultFactor},
    txn::TRANSACTION_STATE_TOPIC,
};
use norn_env::clock::{self, Duration};
use norn_protocol::{private, ErrorCode};

use super::{Client, Context};
use crate::{
    config::Config,
    coordinator::OFFSETS_TOPIC,
    nodes,
    server::{Reply, Response},
};

/// How long a command may take. Its client then repeats it, with another broker.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// Far more than any command needs. Bounds the memory for parsing, and the error that quotes the request.
const COMMAND_BYTES_MAX: usize = 1024;

pub(super) fn handle(frame: &Bytes, client: &Client, ctx: &Context) -> Reply {
    let head = match private::parse_request(frame) {
        Ok(head) => head,
        Err(error) => return Reply::Close(error.to_string()),
    };
    let correlation = head.correlation;
    let command = match parse(&head.body) {
        Ok(command) => command,
        Err(reason) => {
            let message = format!("this broker does not understand the command: {reason}");
            return Reply::Ready(respond(
                correlation,
                Err(Failure { code: ErrorCode::InvalidRequest, message }),
            ));
        }
    };
    let (controller, meter, listener) = (ctx.controller.clone(), ctx.meter.clone(), client.listener.clone());
    let (factors, deadline) = (default_factors(&ctx.config), clock::now() + COMMAND_TIMEOUT);
    Reply::Pending(Box::pin(async move {
        respond(
            correlation,
            nodes::execute(command, &controller, &meter, &factors, &listener, deadline).await,
        )
    }))
}

fn default_factors(config: &Config) -> [DefaultFactor; 3] {
    let factor = |setting, replicas: i16, topic| DefaultFactor {
        setting,
        replicas: replicas.unsigned_abs().into(),
        topic,
    };
    [
        factor("default.replication.factor", config.topics.default_replication_factor, None),
        factor(
            "offsets.topic.replication.factor",
            config.offsets.topic_replication_factor,
            Some(OFFSETS_TOPIC),
        ),
        factor(
            "transaction.state.log.replication.factor",
            config.transactions.topic_replication_factor,
            Some(TRANSACTION_STATE_TOPIC),
        ),
    ]
}

fn parse(body: &[u8]) -> Result<Command, String> {
    if body.len() > COMMAND_BYTES_MAX {
        return Err(format!("it is longer than {COMMAND_BYTES_MAX} bytes"));
    }
    serde_json::from_slice(body).map_err(|error| error.to_string())
}

fn respond(correlation: i32, outcome: Result<Answer, Failure>) -> Response {
    let body =
        serde_json::to_vec(&outcome.unwrap_or_else(Answer::from)).expect("an answer has a form in JSON");
    Response::bytes(private::encode_response(correlation, &body))
}
