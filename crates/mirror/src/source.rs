//! Connects to the source of a mirror. Its secrets are in a file on each node, and that file has the address too, so that no
//! request can redirect the secrets to another host.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use kafka_protocol::messages::{MetadataRequest, MetadataResponse};
use norn_client::{Client, ClientError, ClientSettingsError, Connector, addresses, printable, until};
use norn_config::{Config, security::keys::Platform};
use norn_env::{
    clock::{self, Duration, Instant},
    sync::Mutex,
};
use norn_protocol::{ErrorCode, frame::FrameError};

use super::profile::{Inputs, Profile};

/// The maximum length of an explanation in characters. Part of the text comes from the source.
const EXPLANATION_CHARS_MAX: usize = 600;
/// The timeout for testing changed settings against the source, and the pause after a failed test.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(5);
const TRIAL_PAUSE: Duration = Duration::from_secs(2);

/// How this node reaches the sources of mirrors. Clones share their state.
#[derive(Clone)]
pub struct Sources {
    dir: Option<PathBuf>,
    platform: Platform,
    /// An entry for each mirror that runs, and for each file that a probe has used.
    known: Arc<Mutex<BTreeMap<String, Known>>>,
}

#[derive(Default)]
struct Known {
    /// The profile of the files as they were last read.
    profile: Option<Arc<Profile>>,
    /// The last profile with which the running mirror has reached its source.
    accepted: Option<Arc<Profile>>,
    /// `None` until the mirror runs.
    target: Option<Target>,
    unusable: Option<Unusable>,
}

/// The metadata's description of a mirror's source.
#[derive(Clone)]
struct Target {
    address: Option<String>,
    cluster: String,
}

/// Why the changed files of a mirror have not taken effect.
#[derive(Clone)]
pub(super) struct Unusable {
    pub since: Instant,
    pub reason: String,
    retry_at: Instant,
}

impl Sources {
    pub fn new(config: &Config) -> Sources {
        Sources { dir: config.mirror().config_dir, platform: config.platform(), known: Arc::default() }
    }

    /// Connects as the mirror's file says now. Without a file it connects to `address`, with plaintext and no login.
    /// A running mirror keeps its former settings while its changed files do not work.
    /// `cluster` is the id of the source, if that is known.
    pub async fn connect(
        &self,
        name: &str,
        address: Option<&str>,
        cluster: Option<&str>,
    ) -> Result<Client, ClientError> {
        let Some(cluster) = cluster else {
            let profile = Box::pin(self.profile(name, address)).await?;
            return self.open(name, &profile, None).await;
        };
        let target = Target { address: address.map(str::to_owned), cluster: cluster.to_owned() };
        self.known.lock().entry(name.to_owned()).or_default().target = Some(target);
        if let Some(client) = Box::pin(self.connect_as_before(name, cluster)).await {
            return Ok(client);
        }

        let profile = Box::pin(self.profile(name, address)).await?;
        let client = self.open(name, &profile, Some(cluster)).await?;
        if let Some(known) = self.known.lock().get_mut(name) {
            known.accepted.get_or_insert(profile);
        }
        Ok(client)
    }

    /// Connects with the former settings of a running mirror, if they work and its changed files do not.
    async fn connect_as_before(&self, name: &str, cluster: &str) -> Option<Client> {
        self.unusable(name)?;
        let former = self.known.lock().get(name)?.accepted.clone()?;
        if !self.keeps(name, &former.connector).await {
            return None;
        }
        let opened = find_cluster(addresses(&former.address), former.connector.clone(), Some(cluster)).await;
        let client = opened.ok()?;
        verified(client, cluster).await.ok()
    }

    /// Returns whether a running mirror's client should be kept. It is replaced once the mirror's files have changed and the
    /// source accepts their new content. A half-written file may be syntactically valid, so only a login can verify it.
    pub async fn is_current(&self, name: &str, client: &Client) -> bool {
        self.keeps(name, client.settings()).await
    }

    async fn keeps(&self, name: &str, used: &Arc<Connector>) -> bool {
        let target = self.known.lock().get(name).and_then(|known| known.target.clone());
        let Some(target) = target else { return false };
        let former = self.unusable(name);
        if former.as_ref().is_some_and(|former| clock::now() < former.retry_at) {
            return true;
        }

        let trial = self.has_replacement(name, &target, used);
        let outcome = until(clock::now() + TRIAL_TIMEOUT, trial).await;
        let now = clock::now();
        let unusable = outcome.as_ref().err().map(|error| Unusable {
            since: former.map_or(now, |former| former.since),
            reason: explain(name, error),
            retry_at: now + TRIAL_PAUSE,
        });
        if let Some(known) = self.known.lock().get_mut(name) {
            known.unusable = unusable;
        }
        !matches!(outcome, Ok(true))
    }

    pub(super) fn unusable(&self, name: &str) -> Option<Unusable> {
        self.known.lock().get(name)?.unusable.clone()
    }

    /// Drops the credentials and tokens of deleted mirrors.
    pub(super) fn forget_deleted(&self, exists: impl Fn(&str) -> bool) {
        self.known.lock().retain(|name, known| known.target.is_none() || exists(name));
    }

    /// Whether the mirror's files give another connector than the `used` one. Fails if that one does not reach the source.
    async fn has_replacement(
        &self,
        name: &str,
        target: &Target,
        used: &Arc<Connector>,
    ) -> Result<bool, ClientError> {
        let profile = self.profile(name, target.address.as_deref()).await?;
        let is_other = !Arc::ptr_eq(&profile.connector, used);
        if is_other {
            let client = self.open(name, &profile, Some(&target.cluster)).await?;
            verified(client, &target.cluster).await?;
        }
        if let Some(known) = self.known.lock().get_mut(name) {
            known.accepted = Some(profile);
        }
        Ok(is_other)
    }

    async fn open(
        &self,
        name: &str,
        profile: &Profile,
        cluster: Option<&str>,
    ) -> Result<Client, ClientError> {
        let opened =
            Box::pin(find_cluster(addresses(&profile.address), profile.connector.clone(), cluster)).await;
        // The system's certificate authorities are not among a profile's inputs, so the next attempt must read them again.
        if matches!(opened, Err(ClientError::Tls { .. }))
            && let Some(known) = self.known.lock().get_mut(name)
        {
            known.profile = None;
        }
        opened
    }

    /// Reads the mirror's files. While they stay the same, all callers get the same profile.
    async fn profile(&self, name: &str, address: Option<&str>) -> Result<Arc<Profile>, ClientError> {
        let file = format!("{name}.properties");
        let path = if name.contains('/') { None } else { self.dir.as_ref().map(|dir| dir.join(&file)) };
        let shown = path.as_ref().map_or(file, |path| path.display().to_string());
        let invalid = |error: ClientSettingsError| ClientError::Settings {
            path: shown.clone(),
            source: Box::new(error),
        };

        let inputs = Inputs::read(path.as_deref(), address).await.map_err(invalid)?;
        let cached = self.known.lock().get(name).and_then(|known| known.profile.clone());
        if let Some(profile) = cached.filter(|profile| profile.inputs == inputs) {
            return Ok(profile);
        }
        let profile = Profile::new(name, inputs, self.platform).await.map_err(invalid)?;
        Ok(self.share(name, profile))
    }

    /// Stores a new profile, unless another caller has just made an equal one.
    fn share(&self, name: &str, profile: Profile) -> Arc<Profile> {
        let mut all = self.known.lock();
        // A probe may have any name, so it leaves no entry without a file.
        if matches!(profile.inputs, Inputs::Address(_)) && !all.contains_key(name) {
            return Arc::new(profile);
        }
        let known = all.entry(name.to_owned()).or_default();
        let equal = known.profile.take().filter(|stored| stored.inputs == profile.inputs);
        known.profile.insert(equal.unwrap_or_else(|| Arc::new(profile))).clone()
    }
}

/// Connects to the cluster, skipping addresses at which another cluster answers, because the address of a retired broker may be
/// reused. The last address is not checked.
async fn find_cluster(
    mut left: Vec<String>,
    connector: Arc<Connector>,
    cluster: Option<&str>,
) -> Result<Client, ClientError> {
    let request = MetadataRequest::default().with_topics(Some(Vec::new()));
    loop {
        let bootstrap = left.join(",");
        let mut client: Client = Client::connect(&bootstrap, connector.clone()).await?;
        if left.len() == 1 || cluster.is_none() {
            return Ok(client);
        }

        let response = client.metadata(&request).await?;
        let answering = client.any().await?.address().to_owned();
        let index = left.iter().position(|address| *address == answering);
        match index {
            Some(index) if response.cluster_id.as_deref() != cluster => {
                left.remove(index);
            }
            _ => return Ok(client),
        }
    }
}

/// Returns the client if this cluster answers its requests. A listener that expects a login also lets a client without one connect.
async fn verified(mut client: Client, cluster: &str) -> Result<Client, ClientError> {
    let request = MetadataRequest::default().with_topics(Some(Vec::new()));
    let response = client.metadata(&request).await?;
    require_cluster(&response, cluster)?;
    Ok(client)
}

pub(super) fn require_cluster(response: &MetadataResponse, cluster: &str) -> Result<(), ClientError> {
    match response.cluster_id.as_deref().unwrap_or_default() {
        id if id == cluster => Ok(()),
        id => Err(ClientError::Rejected {
            what: "the source".to_owned(),
            code: ErrorCode::InconsistentClusterId,
            message: Some(format!("it is cluster {id}, not {cluster}")),
        }),
    }
}

/// Formats an error as one line of bounded length. The client's advice refers to command-line options, so this replaces them
/// with the mirror's file.
pub(crate) fn explain(name: &str, error: &ClientError) -> String {
    let text = match error {
        ClientError::Frame { address, source: FrameError::TooLarge { size, max } } => format!(
            "{address} announced a response of {size} bytes, and the limit is {max}: is it a Kafka broker? \
             If its batches are that large, raise mirror.buffer.bytes"
        ),
        other => other.to_string().chars().take(EXPLANATION_CHARS_MAX).collect(),
    };
    let file = format!("{name}.properties in mirror.config.dir");
    let text = text.replace("pass --command-config", &format!("give each broker a file {file}"));
    printable(&text.replace("--command-config", &file).replace(" try `norn serve`", "").replace("\n ", ""))
}
