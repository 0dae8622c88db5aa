//! The APIs that a listener without SASL advertises and refuses.

use kafka_protocol::{messages::*, protocol::Request};
use norn_protocol::ErrorCode::{
    self, DelegationTokenRequestNotAllowed, IllegalSaslState, UnsupportedVersion,
};

use super::{Run, versions_of};

pub async fn all(run: &mut Run) {
    refused::<SaslHandshakeRequest>(run, IllegalSaslState, |response| response.error_code).await;
    refused::<SaslAuthenticateRequest>(run, IllegalSaslState, |response| response.error_code).await;
    refused::<CreateDelegationTokenRequest>(run, DelegationTokenRequestNotAllowed, |response| {
        response.error_code
    })
    .await;
    refused::<RenewDelegationTokenRequest>(run, DelegationTokenRequestNotAllowed, |response| {
        response.error_code
    })
    .await;
    refused::<ExpireDelegationTokenRequest>(run, DelegationTokenRequestNotAllowed, |response| {
        response.error_code
    })
    .await;
    refused::<DescribeDelegationTokenRequest>(run, DelegationTokenRequestNotAllowed, |response| {
        response.error_code
    })
    .await;
    refused::<StreamsGroupHeartbeatRequest>(run, UnsupportedVersion, |response| response.error_code).await;
    empty::<InitializeShareGroupStateRequest>(run).await;
    empty::<ReadShareGroupStateRequest>(run).await;
    empty::<WriteShareGroupStateRequest>(run).await;
    empty::<DeleteShareGroupStateRequest>(run).await;
    empty::<ReadShareGroupStateSummaryRequest>(run).await;
    empty::<StreamsGroupDescribeRequest>(run).await;
}

/// Their errors belong to groups or partitions, which the black-box tests name.
async fn empty<R: Request + Default>(run: &mut Run) {
    for version in versions_of(ApiKey::try_from(R::KEY).unwrap()) {
        run.ask(version, "empty", R::default()).await;
    }
}

async fn refused<R: Request + Default>(run: &mut Run, error: ErrorCode, code: fn(R::Response) -> i16) {
    for version in versions_of(ApiKey::try_from(R::KEY).unwrap()) {
        let response = run.ask(version, "empty", R::default()).await;
        assert_eq!(response.map(code), Some(error.code()), "API {} version {version}", R::KEY);
    }
}
