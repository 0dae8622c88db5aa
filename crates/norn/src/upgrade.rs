//! `norn cluster upgrade`: raises the cluster's feature level.

use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::{ApiVersionsRequest, UpdateFeaturesRequest};
use norn_core::acl::Operation;
use norn_core::admin::NORN_VERSION;
use norn_node::levels::EXEMPT_TAG;
use serde_json::json;

use crate::client::{Client, ClientError, Grant, str_bytes};
use crate::preview::Preview;

/// The request's timeout, which is below the time that the client waits for a response.
const TIMEOUT_MS: i32 = 20_000;

/// The arguments of `norn cluster upgrade`.
#[derive(Debug, clap::Args)]
pub struct UpgradeArgs {
    /// The level to reach [default: the highest that the broker supports]
    #[arg(long, value_name = "LEVEL", value_parser = clap::value_parser!(i16).range(1..))]
    pub to: Option<i16>,
    /// Ignore this dead node's old build; the node can then rejoin only with a newer build. May be repeated
    #[arg(long, value_name = "ID", value_delimiter = ',', value_parser = clap::value_parser!(i32).range(0..))]
    pub exempt: Vec<i32>,
    #[command(flatten)]
    pub preview: Preview,
}

/// Raises the level. Succeeds if the cluster has it already, so that the command can be repeated.
pub async fn upgrade(client: &mut Client, args: &UpgradeArgs) -> Result<String, ClientError> {
    let (current, highest) = levels(client).await?;
    let level = args.to.unwrap_or(highest);
    let update =
        FeatureUpdateKey::default().with_feature(str_bytes(NORN_VERSION)).with_max_version_level(level);
    let exempt: Vec<u8> = args.exempt.iter().flat_map(|node| node.to_be_bytes()).collect();
    let request = UpdateFeaturesRequest::default()
        .with_timeout_ms(TIMEOUT_MS)
        .with_feature_updates(vec![update])
        .with_validate_only(args.preview.dry_run)
        .with_unknown_tagged_field(EXEMPT_TAG, exempt.into());
    if level < current {
        let problem = format!("the cluster is at feature level {current}, and the level cannot be lowered");
        return Err(ClientError::Unhealthy { problems: vec![problem] });
    }

    let response = client.call(&request).await?;
    // Strip the first clause of Kafka's message, which is only useful for requests with several features.
    let message = response.error_message.as_deref();
    let message = message.map(|text| text.split_once("had an error: ").map_or(text, |(_, reason)| reason));
    let what = || format!("could not raise the feature level from {current} to {level}");
    Grant::cluster(Operation::Alter).check(what, response.error_code, message)?;
    let text = || match (level == current, args.preview.dry_run) {
        (true, _) => {
            format!("the cluster is at feature level {level}; the highest of this broker is {highest}\n")
        }
        (false, true) => format!("the feature level can be raised from {current} to {level}\n"),
        (false, false) => format!("raised the feature level from {current} to {level}\n"),
    };
    Ok(args.preview.report(|| json!({ "from": current, "to": level, "highest": highest }), text))
}

/// Returns the cluster's feature level, and the highest level that the responding broker supports.
async fn levels(client: &mut Client) -> Result<(i16, i16), ClientError> {
    let request = ApiVersionsRequest::default()
        .with_client_software_name(str_bytes("norn"))
        .with_client_software_version(str_bytes(env!("CARGO_PKG_VERSION")));
    let response = client.call(&request).await?;
    ClientError::check(|| "could not read the feature level".to_owned(), response.error_code, None)?;
    let current = response.finalized_features.iter().find(|feature| feature.name.as_str() == NORN_VERSION);
    let supported = response.supported_features.iter().find(|feature| feature.name.as_str() == NORN_VERSION);
    let levels =
        current.zip(supported).map(|(current, supported)| (current.max_version_level, supported.max_version));
    levels.ok_or_else(|| {
        let problem =
            format!("the broker has no feature {NORN_VERSION}: first restart each node with a newer Norn");
        ClientError::Unhealthy { problems: vec![problem] }
    })
}
