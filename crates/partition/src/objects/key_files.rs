//! Reads the files that `rsm.config.*` names: credentials, certificate authorities and service accounts.
//!
//! All these settings count as secrets, so an error names the setting, but neither its path nor its content.

use std::{io, path::Path};

use bytes::Bytes;
use norn_config::file::{Entry, parse_properties};
use norn_env::{
    clock::{self, Instant},
    files,
    objects::StoreError,
    text,
};

const CREDENTIALS_FILE: &str = "credentials.file";

/// The name suffixes of the options whose value is a path. A provider's name may precede the suffix.
const FILES: [&str; 5] = [
    CREDENTIALS_FILE,
    "ssl.ca.location",
    "service.account.path",
    "service.account",
    "application.credentials",
];

/// The name suffixes of the options that a credentials file may set. Other options could redirect a running broker to another
/// store.
const CREDENTIALS: [&str; 8] = [
    "access.key.id",
    "access.key",
    "account.key",
    "sas.key",
    "token",
    "client.id",
    "client.secret",
    "tenant.id",
];

/// Options of the store, by their names after `rsm.config.`.
pub(super) type Options = Vec<(String, String)>;

/// The state of the files at one moment. It has no `Debug`, since it consists of secrets.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct KeyFiles {
    /// The broker's options, with the entries of the credentials file in place of its path.
    pub options: Options,
    /// The contents of the other files, which a new client reads itself. Contents are compared because swapping a symbolic link
    /// changes no modification time.
    contents: Vec<Bytes>,
}

impl KeyFiles {
    pub async fn read(stated: &[(String, String)], deadline: Instant) -> Result<KeyFiles, StoreError> {
        let mut options = stated.to_vec();
        let mut contents = vec![];
        for (name, path) in stated {
            if !names_file(name, path) {
                continue;
            }
            let content = read_file(path, deadline).await.map_err(|cause| {
                StoreError::settings(format!("cannot read the file named by rsm.config.{name}: {cause}"))
            })?;
            if name.eq_ignore_ascii_case(CREDENTIALS_FILE) {
                options.retain(|(other, _)| other != name);
                apply_credentials(&mut options, &content)?;
            } else {
                contents.push(content);
            }
        }
        Ok(KeyFiles { options, contents })
    }
}

/// Whether the value of this option is the path of a file that may change.
pub(super) fn names_file(name: &str, value: &str) -> bool {
    !value.is_empty() && ending(name, &FILES).is_some()
}

fn ending(name: &str, endings: &[&'static str]) -> Option<&'static str> {
    let name = name.to_ascii_lowercase().replace(['_', '-'], ".");
    endings.iter().copied().find(|ending| name.ends_with(*ending))
}

async fn read_file(path: &str, deadline: Instant) -> io::Result<Bytes> {
    clock::timeout_at(deadline, files::read(Path::new(path))).await?
}

/// Adds the entries of a credentials file. Each replaces the same option under any of its names.
fn apply_credentials(options: &mut Options, content: &[u8]) -> Result<(), StoreError> {
    let invalid = |line: usize, reason: &str| {
        StoreError::settings(format!(
            "line {line} of the file named by rsm.config.{CREDENTIALS_FILE} {reason}"
        ))
    };
    let text = text::decode(content).map_err(|error| invalid(error.line, "is not UTF-8"))?;
    let entries = parse_properties(&text).map_err(|error| invalid(error.line, "has a malformed escape"))?;
    if entries.is_empty() {
        return Err(StoreError::settings(format!(
            "the file named by rsm.config.{CREDENTIALS_FILE} has no keys"
        )));
    }

    for Entry { line, key, value } in entries {
        let Some(credential) = ending(&key, &CREDENTIALS) else {
            return Err(invalid(line, "must set a credential, such as access.key.id or secret.access.key"));
        };
        let value = value.trim();
        if value.is_empty() || value.contains(char::is_control) {
            return Err(invalid(line, "needs a value without control characters"));
        }
        options.retain(|(name, _)| ending(name, &CREDENTIALS) != Some(credential));
        options.push((key.trim_start_matches("rsm.config.").to_owned(), value.to_owned()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(pairs: &[(&str, &str)]) -> Options {
        pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
    }

    #[test]
    fn the_file_outranks_the_settings_under_each_name_of_an_option() {
        let mut all = options(&[("region", "r"), ("aws.access.key.id", "a"), ("secret.access.key", "b")]);
        apply_credentials(&mut all, b"# new\nrsm.config.access.key.id = c \r\nAWS_SECRET_ACCESS_KEY=d")
            .unwrap();
        assert_eq!(all, options(&[("region", "r"), ("access.key.id", "c"), ("AWS_SECRET_ACCESS_KEY", "d")]));
    }

    #[test]
    fn an_invalid_file_is_rejected_without_its_content() {
        for content in ["", "Hunter2", "token=", "token=\\uHunter2", "token=Hun\\nter2", "endpoint=Hunter2"] {
            let error = apply_credentials(&mut vec![], content.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(CREDENTIALS_FILE) && !error.contains("Hun"), "{error}");
        }
    }
}
