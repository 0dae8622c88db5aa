//! The clients of S3, GCS and Azure, and the options that they get.

use std::{str::FromStr, sync::Arc};

use object_store::{
    ClientOptions, Error, ObjectStore, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey as S3Key},
    azure::{AzureConfigKey as AzureKey, MicrosoftAzureBuilder},
    gcp::{GoogleCloudStorageBuilder, GoogleConfigKey as GoogleKey},
    list::PaginatedListStore,
    prefix::PrefixStore,
};

use super::{
    StoreError,
    connector::Connector,
    location::{Location, Provider, consists_of},
    responses::explain_setup,
};
use crate::tls::{CertificateDer, certificates_of_pem};

/// The option that opts in to instance credentials. By default, `object_store` would query the machine's metadata service for them.
const CREDENTIALS: &str = "credentials";
const INSTANCE: &str = "instance";
/// The broker replaces this option by the file's entries.
const CREDENTIALS_FILE: &str = "credentials_file";
const AUTHORITIES: &str = "ssl_ca_location";
/// The options that `object_store` does not know.
const OWN_OPTIONS: [&str; 3] = [CREDENTIALS, CREDENTIALS_FILE, AUTHORITIES];

/// A client with its own connections.
pub(super) struct Bucket {
    /// The client for object operations. It takes names relative to the store's folder.
    pub objects: Arc<dyn ObjectStore>,
    /// The client for paginated listings. It takes and returns names that include the store's folder.
    pub pages: Arc<dyn PaginatedListStore>,
}

impl Bucket {
    fn new<S: ObjectStore + PaginatedListStore + Clone>(store: S, folder: &str) -> Bucket {
        Bucket { objects: Arc::new(PrefixStore::new(store.clone(), folder)), pages: Arc::new(store) }
    }

    /// Builds a client from options that have passed [`check`]. It reads files, and so blocks.
    pub fn open(
        provider: Provider,
        bucket: &str,
        folder: &str,
        location: &Location,
    ) -> Result<Bucket, StoreError> {
        if location.options.contains_key(CREDENTIALS_FILE) {
            return Err(StoreError::settings("only a broker reads rsm.config.credentials.file"));
        }

        let client = client_options(provider, location);
        let connector = Connector { authorities: authorities(location)? };
        let variables = if is_of_instance(location) { environment() } else { vec![] };
        // Callers have their own retries.
        let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
        let built: Result<Bucket, Error> = match provider {
            Provider::S3 => {
                let builder = s3(location, client, &variables)?.with_bucket_name(bucket);
                builder
                    .with_http_connector(connector)
                    .with_retry(retry)
                    .build()
                    .map(|store| Bucket::new(store, folder))
            }
            Provider::Google => {
                let builder = google(location, client, &variables)?.with_bucket_name(bucket);
                builder
                    .with_http_connector(connector)
                    .with_retry(retry)
                    .build()
                    .map(|store| Bucket::new(store, folder))
            }
            Provider::Azure => {
                let builder = azure(location, client, &variables)?.with_container_name(bucket);
                builder
                    .with_http_connector(connector)
                    .with_retry(retry)
                    .build()
                    .map(|store| Bucket::new(store, folder))
            }
        };
        built.map_err(|error| explain_setup(&error, location))
    }
}

/// Checks the options, without reading a file.
pub(super) fn check(provider: Provider, location: &Location) -> Result<(), StoreError> {
    check_addresses(location)?;
    if location.options.get(CREDENTIALS).is_some_and(|value| value != INSTANCE) {
        return Err(StoreError::settings("rsm.config.credentials must be instance, or not be set"));
    }

    let has_others = is_of_instance(location) || location.options.contains_key(CREDENTIALS_FILE);
    match provider {
        Provider::S3 => {
            let stated = options::<S3Key>(location)?;
            let sufficient: [&[S3Key]; 2] = [
                &[S3Key::AccessKeyId, S3Key::SecretAccessKey],
                &[S3Key::WebIdentityTokenFile, S3Key::RoleArn],
            ];
            let usual = "rsm.config.access.key.id and rsm.config.secret.access.key";
            require_credentials(has_others || has_any(&stated, &sufficient), usual)
        }
        Provider::Google => {
            let stated = options::<GoogleKey>(location)?;
            let sufficient: [&[GoogleKey]; 4] = [
                &[GoogleKey::ServiceAccount],
                &[GoogleKey::ServiceAccountKey],
                &[GoogleKey::ApplicationCredentials],
                &[GoogleKey::BearerToken],
            ];
            require_credentials(
                has_others || has_any(&stated, &sufficient),
                "rsm.config.service.account.path",
            )
        }
        Provider::Azure => {
            let stated = options::<AzureKey>(location)?;
            let usual = "rsm.config.account.name and rsm.config.account.key";
            require_credentials(has_others || has_azure_credentials(&stated), usual)
        }
    }
}

fn is_of_instance(location: &Location) -> bool {
    location.options.get(CREDENTIALS).is_some_and(|value| value == INSTANCE)
}

fn client_options(provider: Provider, location: &Location) -> ClientOptions {
    // Parsing the system's certificates takes a tenth of a second.
    let needs_no_tls = provider == Provider::S3
        && is_plaintext(location)
        && location.options.keys().any(|name| name.ends_with("access_key_id"));
    // Callers have their own deadlines.
    ClientOptions::new().with_timeout_disabled().with_no_system_certificates(needs_no_tls)
}

fn authorities(location: &Location) -> Result<Vec<CertificateDer<'static>>, StoreError> {
    let Some(path) = location.options.get(AUTHORITIES) else { return Ok(vec![]) };

    let file = "the file that rsm.config.ssl.ca.location names";
    let pem =
        std::fs::read(path).map_err(|cause| StoreError::settings(format!("cannot read {file}: {cause}")))?;
    certificates_of_pem(&pem)
        .map_err(|_| StoreError::settings(format!("{file} must contain complete certificates in PEM format")))
}

fn environment() -> Vec<(String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        .collect()
}

/// The options in a provider's environment variables. `from_env` reads them too, but `with_client_options` then discards some.
fn inherited<'a, K: FromStr>(variables: &'a [(String, String)], prefix: &str) -> Vec<(K, &'a str)> {
    let own = variables.iter().filter(|(name, _)| name.starts_with(prefix));
    own.filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse::<K>().ok()?, value.as_str())))
        .collect()
}

fn s3(
    location: &Location,
    client: ClientOptions,
    variables: &[(String, String)],
) -> Result<AmazonS3Builder, StoreError> {
    let stated = options::<S3Key>(location)?;
    let mut all = inherited::<S3Key>(variables, "AWS_");
    let is_endpoint = |key: &S3Key| matches!(key, S3Key::Endpoint | S3Key::S3Endpoint);
    // The crate prefers AWS_ENDPOINT_URL_S3 to every other endpoint.
    if stated.iter().any(|(key, _)| is_endpoint(key)) {
        all.retain(|(key, _)| !is_endpoint(key));
    }
    // The crate panics if the response to a bulk delete names another object than those of the request.
    all.push((S3Key::DisableBulkDelete, "true"));
    all.extend(stated);

    // TLS protects a payload already, and its SHA-256 would cost more than all other work of a put.
    let has_tls = !all.iter().any(|(key, value)| is_endpoint(key) && value.starts_with("http:"));
    let mut builder = AmazonS3Builder::new().with_client_options(client).with_unsigned_payload(has_tls);
    for (key, value) in all {
        builder = builder.with_config(key, value);
    }
    Ok(builder)
}

fn google(
    location: &Location,
    client: ClientOptions,
    variables: &[(String, String)],
) -> Result<GoogleCloudStorageBuilder, StoreError> {
    let new = if is_of_instance(location) {
        GoogleCloudStorageBuilder::from_env()
    } else {
        GoogleCloudStorageBuilder::new()
    };
    let stated = options::<GoogleKey>(location)?;
    let mut builder = new.with_client_options(client);
    for (key, value) in inherited::<GoogleKey>(variables, "GOOGLE_").into_iter().chain(stated) {
        builder = builder.with_config(key, value);
    }
    Ok(builder)
}

fn azure(
    location: &Location,
    client: ClientOptions,
    variables: &[(String, String)],
) -> Result<MicrosoftAzureBuilder, StoreError> {
    let new = if is_of_instance(location) {
        MicrosoftAzureBuilder::from_env()
    } else {
        MicrosoftAzureBuilder::new()
    };
    let stated = options::<AzureKey>(location)?;
    let mut builder = new.with_client_options(client);
    for (key, value) in inherited::<AzureKey>(variables, "AZURE_").into_iter().chain(stated) {
        builder = builder.with_config(key, value);
    }
    Ok(builder)
}

fn is_plaintext(location: &Location) -> bool {
    location.endpoints().any(|endpoint| endpoint.starts_with("http:"))
}

/// Checks the options that become a part of each request's URL.
fn check_addresses(location: &Location) -> Result<(), StoreError> {
    let ending_with =
        |end: &'static str| location.options.iter().filter(move |(name, _)| name.ends_with(end));
    if let Some(cause) = location.endpoints().find_map(|endpoint| reqwest::Url::parse(endpoint).err()) {
        return Err(StoreError::settings(format!("rsm.config.endpoint is not a URL: {cause}")));
    }
    if is_plaintext(location)
        && !ending_with("allow_http").any(|(_, value)| value.eq_ignore_ascii_case("true"))
    {
        return Err(StoreError::settings(
            "rsm.config.endpoint is not encrypted: use https, or set rsm.config.allow.http=true",
        ));
    }
    let mut names = ending_with("region").chain(ending_with("account_name"));
    match names.find(|(_, value)| !consists_of(value, "-_.")) {
        Some((name, _)) => Err(StoreError::settings(format!("{} has an invalid character", setting(name)))),
        None => Ok(()),
    }
}

/// Returns an option's name for messages. Only the first words are shown, since a missing separator puts the secret value into
/// the name.
fn setting(option: &str) -> String {
    let is_word = |word: &&str| {
        word.len() <= 14 && (*word == "s3" || word.bytes().all(|byte| byte.is_ascii_lowercase()))
    };
    let words = option.split('_').take_while(is_word).collect::<Vec<_>>().join(".");
    let ellipsis = if words.len() < option.len() { "…" } else { "" };
    format!("rsm.config.{words}{ellipsis}")
}

fn options<K: FromStr>(location: &Location) -> Result<Vec<(K, &str)>, StoreError> {
    let mut parsed = vec![];
    for (name, value) in location.options.iter().filter(|(name, _)| !OWN_OPTIONS.contains(&name.as_str())) {
        let unknown =
            |_| StoreError::settings(format!("{} is not an option of {}", setting(name), location.url));
        parsed.push((name.parse::<K>().map_err(unknown)?, value.as_str()));
    }
    Ok(parsed)
}

/// Returns whether all options of one of the `sets` are set.
fn has_any<K: PartialEq>(stated: &[(K, &str)], sets: &[&[K]]) -> bool {
    sets.iter().any(|set| set.iter().all(|needed| stated.iter().any(|(key, _)| key == needed)))
}

fn has_azure_credentials(stated: &[(AzureKey, &str)]) -> bool {
    let sufficient: [&[AzureKey]; 5] = [
        &[AzureKey::AccessKey],
        &[AzureKey::SasKey],
        &[AzureKey::Token],
        &[AzureKey::ClientId, AzureKey::AuthorityId, AzureKey::ClientSecret],
        &[AzureKey::ClientId, AzureKey::AuthorityId, AzureKey::FederatedTokenFile],
    ];
    has_any(stated, &sufficient) && !stated.contains(&(AzureKey::CredentialType, "managed_identity"))
}

fn require_credentials(has_some: bool, usual: &str) -> Result<(), StoreError> {
    if has_some {
        return Ok(());
    }
    Err(StoreError::settings(format!(
        "the store needs credentials: set {usual}, or rsm.config.credentials=instance to use those of this machine or its \
         environment"
    )))
}

#[cfg(test)]
mod tests {
    use object_store::ClientConfigKey;

    use super::*;

    #[test]
    fn the_environment_sets_the_clients_options_but_not_a_stated_endpoint() {
        let stated = "https://127.0.0.1:1";
        let other = "https://127.0.0.1:2";
        let location = Location::parse("s3://a", [("endpoint".to_owned(), stated.to_owned())]).unwrap();
        let variables =
            ["AWS_ENDPOINT_URL_S3", "AWS_PROXY_URL"].map(|name| (name.to_owned(), other.to_owned()));

        let builder = s3(&location, ClientOptions::new(), &variables).unwrap();
        assert_eq!(builder.get_config_value(&S3Key::Endpoint).as_deref(), Some(stated));
        assert_eq!(builder.get_config_value(&S3Key::S3Endpoint), None);
        assert_eq!(
            builder.get_config_value(&S3Key::Client(ClientConfigKey::ProxyUrl)).as_deref(),
            Some(other)
        );
    }
}
