//! `norn user`: manages the SCRAM credentials in the cluster's metadata. Passwords are never passed as arguments, because other
//! users could see them.

use std::io::{self, Read};
use std::num::NonZeroU32;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::describe_user_scram_credentials_request::UserName;
use kafka_protocol::messages::{AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest};
use norn_core::acl::Operation;
use norn_core::metadata::ScramMechanism;
use norn_env::{crypto, files};
use norn_protocol::ErrorCode;
use serde_json::json;

use crate::client::{Client, ClientError, Grant, scram, str_bytes};
use crate::columns::{Columns, Format};
use crate::failed::Failed;
use crate::output::{printable, warn};
use crate::preview::{Preview, probed};
use crate::target::Bootstrap;

const SALT_BYTES: usize = 32;
/// The longest password. Longer input is probably the wrong file.
const PASSWORD_BYTES_MAX: usize = 4096;

const SET_HELP: &str = "\
Without a flag for the password, the command asks for it on the terminal. The
user can log in with PLAIN too.

Examples:
  norn user set alice
  openssl rand -hex 16 | tee alice.password |
        norn user set alice --password-stdin";

#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Create a user, or change its password
    #[command(visible_alias = "create", after_help = SET_HELP)]
    Set(SetArgs),
    /// List the users with their mechanisms
    List {
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Delete a user's credentials and close its connections; its ACLs and quotas are kept
    Delete {
        /// The user name
        name: String,
        /// Delete only the credential for this mechanism
        #[arg(long, value_parser = mechanism)]
        mechanism: Option<ScramMechanism>,
        /// Succeed if the user does not exist
        #[arg(long)]
        if_exists: bool,
        #[command(flatten)]
        preview: Preview,
        #[command(flatten)]
        at: Bootstrap,
    },
}

#[derive(Debug, Args)]
pub(crate) struct SetArgs {
    /// The user name
    name: String,
    /// SCRAM-SHA-256 or SCRAM-SHA-512 [default: both]
    #[arg(long, value_parser = mechanism)]
    mechanism: Option<ScramMechanism>,
    /// SCRAM iteration count, from 4096 to 16384
    #[arg(long, value_name = "N", default_value_t = 4096, value_parser = clap::value_parser!(u32).range(4096..=16384))]
    iterations: u32,
    /// Read the password from standard input
    #[arg(long, conflicts_with = "password_file")]
    password_stdin: bool,
    /// Read the password from a file
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    #[command(flatten)]
    preview: Preview,
    #[command(flatten)]
    at: Bootstrap,
}

/// A user's name, a mechanism, and its iterations.
type Credential = (String, ScramMechanism, i32);

pub(crate) async fn run(command: UserCommand) -> Result<String, Failed> {
    match command {
        UserCommand::Set(requested) => set(&requested).await,
        UserCommand::List { format, at } => {
            let mut columns = Columns::new(&["USER", "MECHANISM", "ITERATIONS"]);
            for (user, mechanism, iterations) in
                credentials(&mut at.connect().await?, None, Operation::Describe).await?
            {
                columns.values(json!([user, mechanism.name(), iterations]));
            }
            Ok(format.table(&columns))
        }
        UserCommand::Delete { name, mechanism, if_exists, preview, at } => {
            delete(&mut at.connect().await?, &name, mechanism, if_exists, preview).await
        }
    }
}

async fn set(args: &SetArgs) -> Result<String, Failed> {
    let name = &args.name;
    if name.is_empty() {
        return Err(Failed::because("a user's name must not be empty"));
    }
    let mut client = args.at.connect().await?;
    let before = credentials(&mut client, Some(name), Operation::Alter).await?;
    let mechanisms = args.mechanism.map_or(ScramMechanism::ALL.to_vec(), |only| vec![only]);
    let preview = args.preview;
    if preview.dry_run {
        check_grant(&mut client, name).await?;
        // A dry run validates a password that it is given, but does not ask for one.
        if args.password_stdin || args.password_file.is_some() {
            password(args).await?;
        }
    } else {
        store(&mut client, args, &mechanisms).await?;
    }

    for (_, other, _) in before.iter().filter(|(_, mechanism, _)| !mechanisms.contains(mechanism)) {
        warn(&format!("the former password of {name} still works with {}", other.name()));
    }
    let verb =
        if before.is_empty() { preview.verb("create", "created") } else { preview.verb("change", "changed") };
    let object = || json!({ "user": name, "mechanisms": names(&mechanisms), "existed": !before.is_empty() });
    Ok(preview
        .report(object, || format!("{verb} user {} ({})\n", printable(name), names(&mechanisms).join(", "))))
}

async fn store(client: &mut Client, args: &SetArgs, mechanisms: &[ScramMechanism]) -> Result<(), Failed> {
    let name = &args.name;
    let password = password(args).await?;
    let rounds = NonZeroU32::new(args.iterations).expect("the argument has a range");
    let upsertion = |mechanism: &ScramMechanism| {
        let mut salt = vec![0; SALT_BYTES];
        crypto::fill_random(&mut salt);
        ScramCredentialUpsertion::default()
            .with_name(str_bytes(name))
            .with_mechanism(mechanism.code())
            .with_iterations(args.iterations as i32)
            .with_salted_password(scram::salted_password(*mechanism, &password, &salt, rounds).into())
            .with_salt(salt.into())
    };
    let upsertions: Vec<_> = mechanisms.iter().map(upsertion).collect();
    Ok(alter(client, name, &upsertions, AlterUserScramCredentialsRequest::with_upsertions).await?)
}

/// Fails as a change of this user would if the client lacks the permission. No user has an empty name.
async fn check_grant(client: &mut Client, name: &str) -> Result<(), ClientError> {
    let nameless = ScramCredentialDeletion::default().with_mechanism(ScramMechanism::ALL[0].code());
    let request = AlterUserScramCredentialsRequest::default().with_deletions(vec![nameless]);
    probed(send(client, name, &request).await, ErrorCode::UnacceptableCredential)
}

async fn delete(
    client: &mut Client,
    name: &str,
    only: Option<ScramMechanism>,
    if_exists: bool,
    preview: Preview,
) -> Result<String, Failed> {
    let found = credentials(client, Some(name), Operation::Alter)
        .await?
        .into_iter()
        .map(|(_, mechanism, _)| mechanism);
    let mechanisms: Vec<_> = found.filter(|mechanism| only.is_none_or(|only| only == *mechanism)).collect();
    let object =
        || json!({ "user": name, "mechanisms": names(&mechanisms), "existed": !mechanisms.is_empty() });
    if mechanisms.is_empty() {
        let lack =
            only.map_or("does not exist".to_owned(), |only| format!("has no credential for {}", only.name()));
        let text = format!("user {} {lack}", printable(name));
        return if if_exists {
            Ok(preview.report(object, || text + "\n"))
        } else {
            Err(Failed::because(text))
        };
    }

    let deletion = ScramCredentialDeletion::default().with_name(str_bytes(name));
    let deletions: Vec<_> =
        mechanisms.iter().map(|mechanism| deletion.clone().with_mechanism(mechanism.code())).collect();
    if preview.dry_run {
        check_grant(client, name).await?;
    } else {
        alter(client, name, &deletions, AlterUserScramCredentialsRequest::with_deletions).await?;
    }
    let verb = preview.verb("delete", "deleted");
    Ok(preview
        .report(object, || format!("{verb} user {} ({})\n", printable(name), names(&mechanisms).join(", "))))
}

/// Sends all changes in one request. Kafka rejects several changes to one user in a request, so this falls back to one request
/// per change.
async fn alter<T: Clone>(
    client: &mut Client,
    name: &str,
    changes: &[T],
    with: fn(AlterUserScramCredentialsRequest, Vec<T>) -> AlterUserScramCredentialsRequest,
) -> Result<(), ClientError> {
    let request = |changes: &[T]| with(AlterUserScramCredentialsRequest::default(), changes.to_vec());
    match send(client, name, &request(changes)).await {
        Err(error) if error.code() == Some(ErrorCode::DuplicateResource) => {}
        outcome => return outcome,
    }
    for change in changes.chunks(1) {
        send(client, name, &request(change)).await?;
    }
    Ok(())
}

async fn send(
    client: &mut Client,
    name: &str,
    request: &AlterUserScramCredentialsRequest,
) -> Result<(), ClientError> {
    for result in client.call(request).await?.results {
        let what = || format!("could not change user {name}");
        Grant::cluster(Operation::Alter).check(what, result.error_code, result.error_message.as_deref())?;
    }
    Ok(())
}

/// Returns the sorted credentials of one user or of all users. An authorization error names `operation`, the operation that the
/// caller is about to perform.
async fn credentials(
    client: &mut Client,
    user: Option<&str>,
    operation: Operation,
) -> Result<Vec<Credential>, ClientError> {
    let users = user.map(|name| vec![UserName::default().with_name(str_bytes(name))]);
    let response = client.call(&DescribeUserScramCredentialsRequest::default().with_users(users)).await?;
    let what = || "could not read the users".to_owned();
    let grant = Grant::cluster(operation);
    grant.check(what, response.error_code, response.error_message.as_deref())?;
    let mut credentials = Vec::new();
    for result in
        response.results.iter().filter(|result| result.error_code != ErrorCode::ResourceNotFound.code())
    {
        grant.check(what, result.error_code, result.error_message.as_deref())?;
        for info in &result.credential_infos {
            if let Some(mechanism) = ScramMechanism::from_code(info.mechanism) {
                credentials.push((result.user.to_string(), mechanism, info.iterations));
            }
        }
    }
    credentials.sort();
    Ok(credentials)
}

async fn password(args: &SetArgs) -> Result<Vec<u8>, Failed> {
    let mut read = Vec::new();
    if let Some(path) = &args.password_file {
        let content = files::read(path).await;
        read.extend(
            content
                .map_err(|error| Failed::because(format!("could not read {}: {error}", path.display())))?,
        );
    } else if args.password_stdin {
        let input = io::stdin().take(4 * PASSWORD_BYTES_MAX as u64).read_to_end(&mut read);
        input.map_err(|error| Failed::because(format!("could not read standard input: {error}")))?;
    } else {
        read = ask(&format!("Password for {}: ", printable(&args.name)))?;
        if ask("The same again: ")? != read {
            return Err(Failed::because("the two passwords differ"));
        }
    }
    let read = norn_env::text::decode(&read).unwrap_or_default();
    let line = read.trim_end_matches(['\r', '\n']);
    if !line.contains('\n') && (1..=PASSWORD_BYTES_MAX).contains(&line.len()) {
        Ok(line.into())
    } else {
        Err(Failed::because(format!(
            "a password must be one line of UTF-8 with 1 to {PASSWORD_BYTES_MAX} bytes"
        )))
    }
}

fn ask(prompt: &str) -> Result<Vec<u8>, Failed> {
    rpassword::prompt_password(prompt).map(String::into_bytes).map_err(|error| match error.kind() {
        io::ErrorKind::Interrupted | io::ErrorKind::UnexpectedEof => {
            Failed::because("no password was entered")
        }
        _ => Failed::because(format!(
            "could not ask for the password on a terminal: {error}; use --password-stdin or --password-file"
        )),
    })
}

fn names(mechanisms: &[ScramMechanism]) -> Vec<&'static str> {
    mechanisms.iter().map(|mechanism| mechanism.name()).collect()
}

fn mechanism(text: &str) -> Result<ScramMechanism, String> {
    let found = ScramMechanism::ALL.into_iter().find(|mechanism| mechanism.name().eq_ignore_ascii_case(text));
    found.ok_or_else(|| "use SCRAM-SHA-256 or SCRAM-SHA-512".to_owned())
}
