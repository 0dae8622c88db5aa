//! `norn acl`: adds, removes and lists ACLs, and asks a broker which ACL allows or denies an operation.

mod check;
mod requests;
mod selection;

use clap::Subcommand;
use norn_core::acl::Acl;
use serde_json::json;

use crate::columns::{Columns, Format, count};
use crate::failed::Failed;
use crate::preview::Preview;
use crate::target::Bootstrap;
use check::CheckArgs;
pub(crate) use requests::ANY;
use selection::{Resources, Selection, principal};

const ADD_HELP: &str = "\
Deny takes precedence over allow. READ, WRITE, DELETE and ALTER
also allow DESCRIBE.

Examples:
  norn acl add --allow alice --producer --topic orders
  norn acl add --allow bob --consumer --topic orders --group billing
  norn acl add --allow 'User:CN=app' --operation all \\
        --topic app. --group app. --prefixed
  norn acl add --deny 'User:*' --host 10.0.0.7 --operation write --topic '*'";

const REMOVE_HELP: &str = "\
To undo an `add`, pass the same arguments. If hosts, operations or resources
are omitted, any value matches.

Example: all grants of a user
  norn acl remove --allow alice";

#[derive(Debug, Subcommand)]
pub(crate) enum AclCommand {
    /// Allow or deny operations on resources
    #[command(after_help = ADD_HELP)]
    Add {
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        preview: Preview,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Remove the ACLs that match
    #[command(after_help = REMOVE_HELP)]
    Remove {
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        preview: Preview,
        /// Succeed even if no ACL matches
        #[arg(long)]
        if_exists: bool,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// List all ACLs, or the ACLs that apply to a resource, including prefixed and wildcard ACLs
    List {
        /// List only the ACLs for this principal
        #[arg(long, value_parser = principal)]
        principal: Option<String>,
        #[command(flatten)]
        resources: Resources,
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Check whether an operation is allowed, and show the deciding ACL; exit with status 1 if it is denied
    #[command(after_help = "Example:\n  norn acl check alice --operation write --topic orders")]
    Check(CheckArgs),
}

pub(crate) async fn run(command: AclCommand) -> Result<String, Failed> {
    match command {
        AclCommand::Add { selection, preview, at } => {
            let acls = selection.acls().map_err(Failed::because)?;
            let mut client = at.connect().await?;
            if preview.dry_run {
                requests::check_change(&mut client, "could not add the ACLs").await?;
            } else {
                requests::create(&mut client, &acls).await?;
            }
            Ok(report(preview, &preview.verb("add", "added"), &acls))
        }
        AclCommand::Remove { selection, preview, if_exists, at } => {
            let filters = selection.filters().map_err(Failed::because)?;
            let mut client = at.connect().await?;
            let acls = if preview.dry_run {
                requests::check_change(&mut client, "could not remove the ACLs").await?;
                requests::describe(&mut client, &filters).await?
            } else {
                requests::delete(&mut client, &filters).await?
            };
            if acls.is_empty() && !if_exists {
                return Err(Failed::because(
                    "no ACL matches; `norn acl list` shows all ACLs, and a prefixed ACL needs --prefixed",
                ));
            }
            Ok(report(preview, &preview.verb("remove", "removed"), &acls))
        }
        AclCommand::List { principal, resources, format, at } => {
            let acls = requests::describe(&mut at.connect().await?, &resources.applying(principal)).await?;
            Ok(format.table(&table(&acls)))
        }
        AclCommand::Check(requested) => check::run(&requested).await,
    }
}

fn report(preview: Preview, verb: &str, acls: &[Acl]) -> String {
    let columns = table(acls);
    let text = || match acls.len() {
        0 => "no ACL matches\n".to_owned(),
        number => format!("{columns}{verb} {}\n", count(number, "ACL")),
    };
    preview.report(|| json!({ "acls": columns.to_json() }), text)
}

fn table(acls: &[Acl]) -> Columns {
    let mut columns =
        Columns::new(&["PRINCIPAL", "HOST", "PERMISSION", "OPERATION", "RESOURCE", "PATTERN", "NAME"]);
    for Acl { principal, host, permission, operation, resource_type, pattern, name } in acls {
        columns.values(json!([
            principal,
            host,
            permission.name(),
            operation.name(),
            resource_type.name(),
            pattern.name(),
            name
        ]));
    }
    columns
}
