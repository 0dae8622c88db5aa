//! `norn quota`: manages the rate limits that each broker applies to a user, a client id or an IP address.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};
use norn_core::acl::Operation;
use serde_json::{Value, json};

use crate::client::{Client, ClientError, Grant, str_bytes};
use crate::columns::{Columns, Format};
use crate::failed::Failed;
use crate::output::printable;
use crate::preview::Preview;
use crate::target::Bootstrap;
use crate::units;

/// The match types of a filter component in DescribeClientQuotas.
const MATCH_EXACT: i8 = 0;
const MATCH_DEFAULT: i8 = 1;
const DEFAULT: &str = "<default>";

const SET_HELP: &str = "\
Each broker enforces a quota independently:
  producer_byte_rate          bytes per second
  consumer_byte_rate          bytes per second
  request_percentage          percent of one core
  controller_mutation_rate    partitions created or deleted per second
  connection_creation_rate    connections per second; only for addresses

Examples:
  norn quota set --user alice \\
        producer_byte_rate=1MB consumer_byte_rate=2MB
  norn quota set --default-user request_percentage=50";

#[derive(Debug, Subcommand)]
pub(crate) enum QuotaCommand {
    /// Set quotas; other quotas of the same user, client id or address are kept
    #[command(after_help = SET_HELP)]
    Set {
        /// Quotas to set, such as producer_byte_rate=1MB
        #[arg(value_name = "QUOTA=RATE", required = true, value_parser = rate)]
        rates: Vec<(String, f64)>,
        #[command(flatten)]
        preview: Preview,
        #[command(flatten)]
        whose: Whose,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// List all quotas, or those of a user, a client id or an address
    List {
        #[command(flatten)]
        whose: Whose,
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Delete quotas
    Delete {
        /// The quotas to delete [default: all of this user, client id or address]
        #[arg(value_name = "QUOTA")]
        names: Vec<String>,
        /// Succeed if there is no such quota
        #[arg(long)]
        if_exists: bool,
        #[command(flatten)]
        preview: Preview,
        #[command(flatten)]
        whose: Whose,
        #[command(flatten)]
        at: Bootstrap,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Whose {
    /// A user's name, without "User:"
    #[arg(long, value_name = "NAME", conflicts_with = "default_user")]
    user: Option<String>,
    /// The default for users without their own quota
    #[arg(long)]
    default_user: bool,
    /// A client.id; combined with a user, it applies only to that user's clients
    #[arg(long, value_name = "ID", conflicts_with = "default_client_id")]
    client_id: Option<String>,
    /// The default for client ids without their own quota
    #[arg(long)]
    default_client_id: bool,
    /// The IP address of clients
    #[arg(long, value_name = "ADDRESS", conflicts_with = "default_ip")]
    ip: Option<String>,
    /// The default for addresses without their own quota
    #[arg(long)]
    default_ip: bool,
}

/// A quota entity, as a map from entity type to name. `None` is the default entity of that type.
pub(crate) type Entity = BTreeMap<String, Option<String>>;

impl Whose {
    fn entity(&self) -> Entity {
        let parts = [
            ("user", &self.user, self.default_user),
            ("client-id", &self.client_id, self.default_client_id),
            ("ip", &self.ip, self.default_ip),
        ];
        let stated = parts.into_iter().filter(|(_, name, is_default)| name.is_some() || *is_default);
        stated.map(|(kind, name, _)| (kind.to_owned(), name.clone())).collect()
    }

    fn required(&self) -> Result<Entity, Failed> {
        let missing = "specify whose quota it is: --user, --client-id, --ip, or one of the --default flags";
        Some(self.entity()).filter(|entity| !entity.is_empty()).ok_or_else(|| Failed::because(missing))
    }
}

pub(crate) async fn run(command: QuotaCommand) -> Result<String, Failed> {
    match command {
        QuotaCommand::Set { rates, preview, whose, at } => {
            let entity = whose.required()?;
            let ops = rates
                .iter()
                .map(|(name, rate)| OpData::default().with_key(str_bytes(name)).with_value(*rate));
            alter(&mut at.connect().await?, &entity, ops.collect(), preview).await?;
            let set: Vec<_> = rates.iter().map(|(name, rate)| format!("{name}={rate}")).collect();
            let text =
                format!("{} {} for {}\n", preview.verb("set", "set"), set.join(", "), described(&entity));
            Ok(report(preview, entity, rates.into_iter().collect(), text))
        }
        QuotaCommand::List { whose, format, at } => {
            let quotas = read(&mut at.connect().await?, &whose.entity()).await?;
            Ok(format.table(&table(&quotas)))
        }
        QuotaCommand::Delete { names, if_exists, preview, whose, at } => {
            let entity = whose.required()?;
            let mut client = at.connect().await?;
            let mut found = read(&mut client, &entity).await?.remove(&entity).unwrap_or_default();
            if let Some(missing) = names.iter().find(|name| !if_exists && !found.contains_key(*name)) {
                return Err(Failed::because(format!("{} has no quota {missing}", described(&entity))));
            }

            found.retain(|name, _| names.is_empty() || names.contains(name));
            if found.is_empty() {
                let text = format!("{} has no such quota", described(&entity));
                if !if_exists {
                    return Err(Failed::because(text));
                }
                return Ok(report(preview, entity, found, text + "\n"));
            }

            let deleted: Vec<&str> = found.keys().map(String::as_str).collect();
            let ops =
                deleted.iter().map(|name| OpData::default().with_key(str_bytes(name)).with_remove(true));
            alter(&mut client, &entity, ops.collect(), preview).await?;
            let verb = preview.verb("delete", "deleted");
            let text = format!("{verb} {} of {}\n", deleted.join(", "), described(&entity));
            Ok(report(preview, entity, found, text))
        }
    }
}

/// Reports the quotas that are set or deleted.
fn report(preview: Preview, entity: Entity, rates: BTreeMap<String, f64>, text: String) -> String {
    preview.report(|| json!({ "quotas": table(&BTreeMap::from([(entity, rates)])).to_json() }), || text)
}

pub(crate) async fn alter(
    client: &mut Client,
    entity: &Entity,
    ops: Vec<OpData>,
    preview: Preview,
) -> Result<(), ClientError> {
    let parts = entity.iter().map(|(kind, name)| {
        EntityData::default()
            .with_entity_type(str_bytes(kind))
            .with_entity_name(name.as_deref().map(str_bytes))
    });
    let entry = EntryData::default().with_entity(parts.collect()).with_ops(ops);
    let request =
        AlterClientQuotasRequest::default().with_entries(vec![entry]).with_validate_only(preview.dry_run);
    for result in client.call(&request).await?.entries {
        let what = || format!("could not change the quotas of {}", described(entity));
        Grant::cluster(Operation::AlterConfigs).check(
            what,
            result.error_code,
            result.error_message.as_deref(),
        )?;
    }
    Ok(())
}

/// Returns the quotas of all entities that match every component of `filter`.
pub(crate) async fn read(
    client: &mut Client,
    filter: &Entity,
) -> Result<BTreeMap<Entity, BTreeMap<String, f64>>, ClientError> {
    let components = filter.iter().map(|(kind, name)| {
        ComponentData::default()
            .with_entity_type(str_bytes(kind))
            .with_match_type(if name.is_some() { MATCH_EXACT } else { MATCH_DEFAULT })
            .with_match(name.as_deref().map(str_bytes))
    });
    let response =
        client.call(&DescribeClientQuotasRequest::default().with_components(components.collect())).await?;
    let what = || "could not read the quotas".to_owned();
    Grant::cluster(Operation::DescribeConfigs).check(
        what,
        response.error_code,
        response.error_message.as_deref(),
    )?;

    let mut quotas = BTreeMap::new();
    for entry in response.entries.unwrap_or_default() {
        let parts = entry
            .entity
            .iter()
            .map(|part| (part.entity_type.to_string(), part.entity_name.as_deref().map(str::to_owned)));
        quotas.insert(
            parts.collect(),
            entry.values.iter().map(|value| (value.key.to_string(), value.value)).collect(),
        );
    }
    Ok(quotas)
}

fn table(quotas: &BTreeMap<Entity, BTreeMap<String, f64>>) -> Columns {
    let mut columns = Columns::new(&["USER", "CLIENT-ID", "IP", "QUOTA", "RATE"]);
    for (entity, rates) in quotas {
        let [user, client_id, ip] = ["user", "client-id", "ip"]
            .map(|kind| entity.get(kind).map(|name| name.as_deref().unwrap_or(DEFAULT)));
        for (name, rate) in rates {
            let whole = *rate as i64;
            let rate = if whole as f64 == *rate { Value::from(whole) } else { Value::from(*rate) };
            columns.values(json!([user, client_id, ip, name, rate]));
        }
    }
    columns
}

fn described(entity: &Entity) -> String {
    let parts = entity
        .iter()
        .rev()
        .map(|(kind, name)| format!("{kind} {}", printable(name.as_deref().unwrap_or(DEFAULT))));
    parts.into_iter().collect::<Vec<_>>().join(" with ")
}

fn rate(text: &str) -> Result<(String, f64), String> {
    let usage = "use a name and a positive number, such as producer_byte_rate=1MB";
    let (name, rate) = text.split_once('=').ok_or(usage)?;
    let rate = units::plain_value(name.trim(), rate.trim()).map_err(|error| error.to_string())?;
    let rate = rate.parse::<f64>().ok().filter(|rate| rate.is_finite() && *rate > 0.0).ok_or(usage)?;
    Ok((name.trim().to_owned(), rate))
}
