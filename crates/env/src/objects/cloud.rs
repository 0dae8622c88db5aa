//! The clients of S3, GCS and Azure: which options they get, and what their errors mean to an operator.

use std::{error::Error as _, str::FromStr, sync::Arc};

use object_store::{
    aws::{AmazonS3Builder, AmazonS3ConfigKey as S3Key},
    azure::{AzureConfigKey as AzureKey, MicrosoftAzureBuilder},
    gcp::{GoogleCloudStorageBuilder, GoogleConfigKey as GoogleKey},
    prefix::PrefixStore,
    ClientOptions, Error, ObjectStore, RetryConfig,
};

use super::{
    location::{consists_of, Location, Provider},
    StoreError, StoreErrorKind,
};

/// Norn's own option. Without credentials, `object_store` would ask the machine's metadata address for some.
const CREDENTIALS: &str = "credentials";
const INSTANCE: &str = "instance";

/// The most characters that an error quotes from the store's message.
const CAUSE_CHARS_MAX: usize = 300;

/// A client whose options are checked. Building it reads files.
#[derive(Clone)]
pub(super) enum Builder {
    S3(Box<AmazonS3Builder>),
    Google(Box<GoogleCloudStorageBuilder>),
    Azure(Box<MicrosoftAzureBuilder>),
}

impl Builder {
    pub fn new(provider: Provider, bucket: &str, location: &Location) -> Result<Builder, StoreError> {
        check_addresses(location)?;
        let of_instance = match location.options.get(CREDENTIALS).map(String::as_str) {
            None => false,
            Some(INSTANCE) => true,
            Some(_) => {
                return Err(StoreError::settings("rsm.config.credentials must be instance, or not be set"))
            }
        };

        // A machine without trusted certificates can still reach a store that needs none.
        let needs_no_tls = provider == Provider::S3
            && is_plaintext(location)
            && location.options.keys().any(|name| name.ends_with("access_key_id"));
        // Callers have their own deadlines and retries.
        let client = ClientOptions::new().with_timeout_disabled().with_no_system_certificates(needs_no_tls);
        let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
        Ok(match provider {
            Provider::S3 => {
                let stated = options::<S3Key>(location)?;
                let sufficient: [&[S3Key]; 2] = [
                    &[S3Key::AccessKeyId, S3Key::SecretAccessKey],
                    &[S3Key::WebIdentityTokenFile, S3Key::RoleArn],
                ];
                let usual = "rsm.config.access.key.id and rsm.config.secret.access.key";
                require_credentials(of_instance || has_any(&stated, &sufficient), usual)?;

                let new = if of_instance { AmazonS3Builder::from_env() } else { AmazonS3Builder::new() };
                // TLS protects a payload already, and its SHA-256 would cost more than all other work of a put.
                let new = new.with_client_options(client).with_unsigned_payload(!is_plaintext(location));
                // The crate panics if the answer to a bulk delete names another object than those of the request.
                let mut builder = new.with_config(S3Key::DisableBulkDelete, "true");
                for (key, value) in stated {
                    builder = builder.with_config(key, value);
                }
                Builder::S3(Box::new(builder.with_bucket_name(bucket).with_retry(retry)))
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
                    of_instance || has_any(&stated, &sufficient),
                    "rsm.config.service.account.path",
                )?;

                let new = if of_instance {
                    GoogleCloudStorageBuilder::from_env()
                } else {
                    GoogleCloudStorageBuilder::new()
                };
                let mut builder = new.with_client_options(client);
                for (key, value) in stated {
                    builder = builder.with_config(key, value);
                }
                Builder::Google(Box::new(builder.with_bucket_name(bucket).with_retry(retry)))
            }
            Provider::Azure => {
                let stated = options::<AzureKey>(location)?;
                let usual = "rsm.config.account.name and rsm.config.account.key";
                require_credentials(of_instance || has_azure_credentials(&stated), usual)?;
                let new = if of_instance {
                    MicrosoftAzureBuilder::from_env()
                } else {
                    MicrosoftAzureBuilder::new()
                };
                let mut builder = new.with_client_options(client);
                for (key, value) in stated {
                    builder = builder.with_config(key, value);
                }
                Builder::Azure(Box::new(builder.with_container_name(bucket).with_retry(retry)))
            }
        })
    }

    pub fn build(self, folder: &str) -> Result<Arc<dyn ObjectStore>, Error> {
        // The HTTP client takes the default provider. A program that embeds the broker may have installed its own.
        let _ = crate::crypto::provider().install_default();
        Ok(match self {
            Builder::S3(builder) => Arc::new(PrefixStore::new(builder.build()?, folder)),
            Builder::Google(builder) => Arc::new(PrefixStore::new(builder.build()?, folder)),
            Builder::Azure(builder) => Arc::new(PrefixStore::new(builder.build()?, folder)),
        })
    }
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

/// The name of an option, for messages. Only its first words are shown: after a forgotten separator, the name contains the
/// value.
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
    for (name, value) in location.options.iter().filter(|(name, _)| *name != CREDENTIALS) {
        let unknown = |_| StoreError::settings(format!("{} is no option of {}", setting(name), location.url));
        parsed.push((name.parse::<K>().map_err(unknown)?, value.as_str()));
    }
    Ok(parsed)
}

/// Whether all options of one of the `sets` are set.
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

/// Explains an error to an operator. Keeps only a response's status and code, since its body may repeat the credentials.
pub(super) fn explain(error: &Error, location: &Location) -> StoreError {
    let innermost = std::iter::successors(error.source(), |&cause| cause.source()).last();
    let cause = innermost.map_or_else(|| error.to_string(), |cause| cause.to_string());
    let between = |before: &str, after: char| {
        let (_, rest) = cause.split_once(before)?;
        let (inner, _) = rest.split_once(after)?;
        Some(inner)
    };
    let code = between("<Code>", '<').filter(|code| consists_of(code, "")).unwrap_or_default();
    let status = between("status code: ", ':').unwrap_or_default();
    let (kind, advice) = match (status.get(..3), code) {
        (_, "NoSuchBucket" | "ContainerNotFound" | "InvalidBucketName") => (
            StoreErrorKind::Settings,
            "the bucket does not exist; create it, or correct remote.log.storage.url",
        ),
        (_, "AuthorizationHeaderMalformed") => (StoreErrorKind::Settings, "check rsm.config.region"),
        (_, "RequestTimeTooSkewed") => (StoreErrorKind::Denied, "this machine's clock is wrong"),
        (_, "InvalidAccessKeyId") => {
            (StoreErrorKind::Denied, "the credentials are rejected; check rsm.config.access.key.id")
        }
        (_, "SignatureDoesNotMatch") => {
            (StoreErrorKind::Denied, "the credentials are rejected; check rsm.config.secret.access.key")
        }
        (Some("401" | "403"), _) | (_, "ExpiredToken" | "InvalidToken") => (
            StoreErrorKind::Denied,
            "access is denied; check the credentials in rsm.config.* and their permissions",
        ),
        (Some("404"), _) => (StoreErrorKind::NotFound, "the object or its bucket does not exist"),
        (Some("416"), _) => return StoreError::length(),
        (None, "") => return StoreError::new(StoreErrorKind::Unavailable, without_secrets(&cause, location)),
        _ => (StoreErrorKind::Unavailable, "the store has failed"),
    };
    let response = without_secrets(format!("{status} {code}").trim(), location);
    StoreError::new(kind, format!("{advice} ({response})"))
}

fn without_secrets(text: &str, location: &Location) -> String {
    let mut values: Vec<_> = location.options.values().collect();
    // One value may contain another.
    values.sort_by_key(|value| std::cmp::Reverse(value.len()));
    let mut hidden = text.to_owned();
    for value in values {
        hidden = hidden.replace(value.as_str(), "(hidden)");
    }

    // A query may be a signature, and markup is the body of a response.
    hidden.chars().take_while(|c| !c.is_control() && !"?<".contains(*c)).take(CAUSE_CHARS_MAX).collect()
}
