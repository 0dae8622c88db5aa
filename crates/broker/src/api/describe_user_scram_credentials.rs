//! DescribeUserScramCredentials (key 50, KIP-554): the mechanisms and iterations of users, never their keys.

use kafka_protocol::messages::{
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    describe_user_scram_credentials_response::{CredentialInfo, DescribeUserScramCredentialsResult},
};
use norn_core::{admin::described_users, metadata::ScramMechanism};
use norn_node::controller::Controller;

use super::{Call, Yielder, common::request::strings::str_bytes};
use crate::server::Reply;

pub(super) async fn handle(
    call: Call,
    request: DescribeUserScramCredentialsRequest,
    controller: &Controller,
) -> Reply {
    let image = controller.catch_up().await;
    let mut results = vec![];
    let mut yielder = Yielder::default();
    let named: Vec<&str> = request.users.iter().flatten().map(|user| user.name.as_str()).collect();
    for (user, described) in described_users(image.users(), named.into_iter()) {
        yielder.tick().await;
        let result = DescribeUserScramCredentialsResult::default().with_user(str_bytes(user));
        results.push(match described {
            Ok(credentials) => result.with_error_message(None).with_credential_infos(
                credentials.into_iter().map(|(mechanism, iterations)| info(mechanism, iterations)).collect(),
            ),
            Err(error) => result
                .with_error_code(error.code().code())
                .with_error_message(Some(str_bytes(&error.to_string()))),
        });
    }
    let response = DescribeUserScramCredentialsResponse::default().with_error_message(None);
    call.ready(&response.with_results(results))
}

fn info(mechanism: ScramMechanism, iterations: u32) -> CredentialInfo {
    CredentialInfo::default().with_mechanism(mechanism.code()).with_iterations(iterations as i32)
}
