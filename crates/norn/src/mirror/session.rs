//! Sends mirror commands to any broker that responds, so that a promotion survives a failover.

use norn_core::acl::Operation;
use norn_core::mirror::api::{Command, MirrorResponse};
use norn_env::clock::{self, Duration};
use norn_protocol::ErrorCode;

use super::report;
use crate::client::{Client, ClientError, Grant, Retry};
use crate::columns::Format;
use crate::failed::Failed;
use crate::output::printable;
use crate::target::Bootstrap;

/// The timeout for a broker's response. The broker's own timeout is shorter.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a command keeps retrying while no broker responds.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const OTHER_BROKER: &str = "is it a Norn broker? --bootstrap-server must name the mirror's target cluster";
/// The prefix of the error that an older broker returns for a command or flag that it does not support.
const NOT_UNDERSTOOD: &str = "this broker does not understand";

pub(super) struct Session {
    client: Client,
    format: Format,
    has_answered: bool,
}

impl Session {
    pub async fn open(at: &Bootstrap, format: Format) -> Result<Session, Failed> {
        let mut client = at.connect().await?;
        // Fetch the broker list now, so that the client can switch to another broker if this one fails.
        client.brokers().await?;
        Ok(Session { client, format, has_answered: false })
    }

    /// Retries the command until the cluster has executed or rejected it.
    pub async fn ask(&mut self, command: &Command) -> Result<MirrorResponse, Failed> {
        let request = serde_json::to_vec(command).expect("a command serializes to JSON");
        let mut retry = Retry::new(SILENCE_MAX);
        let mut is_repeated = false;
        loop {
            let error = match self.exchange(&request).await {
                Err(error @ ClientError::Closed { .. }) if is_repeated && !self.has_answered => {
                    return Err(Failed::because(format!("{error}: {OTHER_BROKER}")));
                }
                Err(error) => error,
                Ok(body) => {
                    let malformed =
                        |error| Failed::because(format!("the broker sent a malformed answer: {error}"));
                    let response: MirrorResponse = serde_json::from_slice(&body).map_err(malformed)?;
                    self.has_answered = true;
                    match ErrorCode::try_from_code(response.error_code) {
                        None => return Ok(response),
                        // An earlier attempt has deleted the mirror.
                        Some(ErrorCode::ResourceNotFound)
                            if is_repeated && matches!(command, Command::Delete { .. }) =>
                        {
                            return Ok(MirrorResponse::default());
                        }
                        Some(code @ (ErrorCode::RequestTimedOut | ErrorCode::NotController)) => {
                            ClientError::Rejected {
                                what: "the cluster".to_owned(),
                                code,
                                message: Some(response.error),
                            }
                        }
                        Some(ErrorCode::ClusterAuthorizationFailed) => return Err(denied(command).into()),
                        Some(_) => return Err(self.rejected(&response)),
                    }
                }
            };
            retry.pause_after(error).await?;
            is_repeated = true;
        }
    }

    /// Converts a rejection into a failure. The output lists the incompatibilities if they caused the rejection.
    fn rejected(&self, response: &MirrorResponse) -> Failed {
        let mut error = printable(&response.error);
        if error.starts_with(NOT_UNDERSTOOD) {
            error.push_str(". Upgrade the brokers to this command's release");
        }
        let output = response.mirrors.first().map(|status| report::output(status, self.format, ""));
        Failed { output: output.unwrap_or_default(), error }
    }

    async fn exchange(&mut self, request: &[u8]) -> Result<bytes::Bytes, ClientError> {
        let connection = self.client.any().await?;
        let address = connection.address().to_owned();
        let response =
            clock::timeout_at(clock::now() + RESPONSE_TIMEOUT, connection.call_private(request)).await;
        response.map_err(|_| ClientError::Silent {
            address,
            to: "the command".to_owned(),
            waited: RESPONSE_TIMEOUT,
        })?
    }
}

fn denied(command: &Command) -> ClientError {
    match command {
        Command::Status { .. } => {
            Grant::cluster(Operation::Describe).denied("could not list the mirrors".to_owned())
        }
        _ => Grant::cluster(Operation::Alter).denied("could not change the mirror".to_owned()),
    }
}
