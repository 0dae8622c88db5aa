//! Replaces a metadata log that is corrupt or missing by an empty one, which the quorum then fills.
//!
//! The node's port for other nodes is closed meanwhile, since it has nothing to answer with.
//!
//! The node first waits for a majority of the voters, not counting itself, to run with intact logs. It then
//! copies the metadata under a new Raft id, so that it cannot contradict a vote that it has forgotten. It
//! keeps its partition logs, its `directory.id` and its places in ELRs. A log that a newer version wrote, or
//! that cannot be read because of I/O errors, is not replaced: the startup fails instead.

use futures::future::join_all;
use norn_core::metadata::Endpoint;
use norn_env::{
    clock::{self, Duration},
    log_limit::LogLimit,
    task,
};
use norn_log::dir::LogDir;
use norn_quorum::{
    QuorumError,
    bootstrap::{Action, ClusterBootstrap, Event, Identity, LogAtStart},
};
use tracing::{error, warn};

use super::{
    addresses::Addresses,
    connection::Purpose,
    context::HANDSHAKE_TIMEOUT,
    handshake::{HandshakeRequest, Refusal},
};
use crate::{error::BrokerError, security::tls::PeerTransport};

/// The pause between two rounds of probes to the voters.
const ASK_PAUSE: Duration = Duration::from_millis(200);
/// Pause between two warnings while there is no majority.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Waits until a majority of the voters runs without this node, without a time limit. Then quarantines the log in `dir`.
///
/// # Errors
/// `loss` itself, if the other voters are too few.
pub async fn renew_log(
    settings: &norn_config::Quorum,
    transport: &PeerTransport,
    own: Identity,
    dir: &mut LogDir,
    loss: QuorumError,
) -> Result<(), BrokerError> {
    let root = dir.disk().root().display().to_string();
    let mut warnings = LogLimit::new(LOG_INTERVAL);
    let mut addresses = Addresses::new(settings);
    loop {
        // Use a new state machine for each round, so that only voters that run at the same time are counted.
        let stated = settings.voters.keys().map(|node| *node as u64).collect();
        let mut bootstrap = ClusterBootstrap::new(own.clone(), stated, LogAtStart::Missing);
        let decided = ask_voters(&mut bootstrap, settings, transport, &mut addresses).await?;
        if decided.contains(&Action::MembershipEnded) {
            return Err(QuorumError::MembershipEnded.into());
        }
        if decided.contains(&Action::LogMissing) {
            return Err(loss.into());
        }
        if decided.contains(&Action::RenewDirectory) {
            break;
        }
        if warnings.admit(clock::now()) {
            let obstacles: Vec<String> = bootstrap.obstacles().iter().map(ToString::to_string).collect();
            warn!(
                "the metadata log in {root} cannot be replaced yet: {}. The reason to replace it: {loss}",
                obstacles.join("; ")
            );
        }
        task::wait(|| "a majority of the voters".into(), clock::sleep(ASK_PAUSE)).await;
    }
    error!(
        code = "metadata-log-lost",
        "the metadata log in {root} cannot be used: {}",
        loss.without_remedy()
    );
    norn_env::sometimes!("metadata log is lost, before its quarantine");

    let kept = dir.renew_metadata_log().await?;
    let kept = kept.map(|name| {
        format!(" The former files are in {root}/{name}; remove them when they are no longer needed.")
    });
    warn!(
        "this node copies a new metadata log from the quorum, and joins it under a new Raft id. Its \
         partition logs are kept.{}",
        kept.unwrap_or_default()
    );
    Ok(())
}

/// Asks each other voter and each bootstrap server once. Returns the decisions.
///
/// # Errors
/// If the process is a clone. A copy of a running node often has an incomplete log.
async fn ask_voters(
    bootstrap: &mut ClusterBootstrap,
    settings: &norn_config::Quorum,
    transport: &PeerTransport,
    addresses: &mut Addresses,
) -> Result<Vec<Action>, BrokerError> {
    let mut actions = vec![];
    bootstrap.step(Event::Introduced(addresses.members().clone()), &mut actions);
    bootstrap.step(Event::Tick, &mut actions);
    let voters = actions.iter().filter_map(|action| match action {
        Action::Ask { to, .. } => Some((Some(*to), addresses.for_node(*to)?)),
        _ => None,
    });
    let servers = settings.bootstrap_servers.iter().map(|server| (None, Endpoint::from(server)));
    let targets: Vec<(Option<u64>, Endpoint)> = voters.chain(servers).collect();
    let handshake = HandshakeRequest::new(bootstrap.hello(), Endpoint::from(&settings.listener.advertised));
    let deadline = clock::now() + HANDSHAKE_TIMEOUT;
    let questions: Vec<_> =
        targets.iter().map(|(_, to)| handshake.send(transport, to, Purpose::Raft, deadline)).collect();
    let responses = task::wait(|| "the answers of the voters".into(), join_all(questions)).await;
    for ((voter, endpoint), sent) in targets.into_iter().zip(responses) {
        let refusal = sent.as_ref().err().and_then(Refusal::from_error);
        if let Some(refusal) = refusal.filter(|refusal| refusal.is_copy && addresses.is_stated(&endpoint)) {
            let recorded = addresses.recorded(&handshake.hello);
            return Err(BrokerError::Duplicate(refusal.duplicate(&handshake.endpoint, recorded)));
        }
        let hello = sent.ok().map(|(response, ..)| response.hello);
        let Some(requested) = voter.or(hello.as_ref().map(|hello| hello.from.node)) else { continue };
        addresses.note_response(requested, endpoint, &handshake.hello, hello.as_ref());
        if let Some(hello) = hello {
            bootstrap.step(Event::Response { requested, hello }, &mut actions);
        }
    }
    Ok(actions)
}
