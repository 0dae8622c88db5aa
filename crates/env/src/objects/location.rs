//! The URL of a store, with its options.
//!
//! A `file:` URL is a literal path, so escapes such as `%20` are not decoded. With instance credentials,
//! settings override the provider's environment variables. For S3, the sources are tried in this order: keys,
//! web identity (IRSA), the ECS task role, EKS pod identity, and the EC2 instance role.

use std::collections::BTreeMap;

use super::StoreError;

const FORMS: &str = "remote.log.storage.url must be file:///DIRECTORY, s3://BUCKET, gs://BUCKET or az://CONTAINER; a folder may \
    follow the bucket, and the endpoint and the credentials belong in rsm.config.*";

/// The names of the option that replaces a provider's address.
const ENDPOINTS: [&str; 9] = [
    "aws_endpoint",
    "aws_endpoint_url",
    "aws_endpoint_url_s3",
    "azure_endpoint",
    "azure_storage_endpoint",
    "base_url",
    "endpoint",
    "endpoint_url",
    "google_base_url",
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Provider {
    S3,
    Google,
    Azure,
}

/// The simulation identifies a store by its URL alone.
#[cfg_attr(madsim, allow(dead_code))]
pub(crate) enum Place {
    Directory(String),
    Bucket { provider: Provider, bucket: String, folder: String },
}

/// A store's URL and options. It has no `Debug`, since options are secrets.
pub(crate) struct Location {
    pub url: String,
    pub place: Place,
    /// The options by their names in `object_store`, which have underscores.
    pub options: BTreeMap<String, String>,
}

impl Location {
    pub fn parse(url: &str, options: impl IntoIterator<Item = (String, String)>) -> Result<Self, StoreError> {
        let place = place(url).ok_or_else(|| StoreError::settings(FORMS))?;
        let stated = options.into_iter().filter(|(_, value)| !value.is_empty());
        let options = stated.map(|(name, value)| (name.to_ascii_lowercase().replace(['.', '-'], "_"), value));
        let location = Location { url: url.to_owned(), place, options: options.collect() };
        let is_plain = |endpoint: &str| {
            let address = endpoint.strip_prefix("https://").or(endpoint.strip_prefix("http://"));
            address.is_some_and(|address| consists_of(address, "-._:/[]") && !address.starts_with('/'))
        };
        if !location.endpoints().all(is_plain) {
            return Err(StoreError::settings(
                "rsm.config.endpoint must be https://HOST[:PORT] or http://HOST[:PORT], without credentials",
            ));
        }
        Ok(location)
    }

    pub fn endpoints(&self) -> impl Iterator<Item = &str> {
        ENDPOINTS.iter().filter_map(|name| self.options.get(*name)).map(String::as_str)
    }

    pub fn shown(&self) -> String {
        match (&self.place, self.endpoints().next()) {
            (Place::Bucket { .. }, Some(endpoint)) => format!("{} at {endpoint}", self.url),
            _ => self.url.clone(),
        }
    }
}

fn place(url: &str) -> Option<Place> {
    let (scheme, rest) = if url.starts_with('/') { ("file", url) } else { url.split_once(':')? };
    let provider = match scheme {
        "s3" => Provider::S3,
        "gs" => Provider::Google,
        "az" => Provider::Azure,
        "file" => {
            let path = match rest.strip_prefix("//") {
                Some(path) if path.starts_with('/') => path,
                // In `file://mnt/store`, the first name would be a host.
                Some(_) => return None,
                None => rest,
            };
            return (!path.is_empty()).then(|| Place::Directory(path.to_owned()));
        }
        _ => return None,
    };
    let path = rest.strip_prefix("//")?.trim_end_matches('/');
    let (bucket, folder) = path.split_once('/').unwrap_or((path, ""));
    let is_valid = path.split('/').all(|name| consists_of(name, "-._=") && !matches!(name, "." | ".."));
    is_valid.then(|| Place::Bucket { provider, bucket: bucket.to_owned(), folder: folder.to_owned() })
}

/// Returns whether the text is not empty, and has only letters, digits and `others`.
pub(super) fn consists_of(text: &str, others: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c))
}
