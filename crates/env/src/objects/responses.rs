//! What the errors of S3, GCS and Azure mean to a caller and to an operator.

use std::error::Error as _;
use std::io;

use object_store::Error;
use rustls::CertificateError;

use super::{
    Created, StoreError, StoreErrorKind,
    location::{Location, Place, Provider, consists_of},
};
use crate::tls::explain_certificate;

/// The most characters that an error quotes from the store's message.
const CAUSE_CHARS_MAX: usize = 300;

/// The parts of an error response. Each is empty if the error does not have it.
struct Response<'a> {
    /// Such as "404 Not Found".
    status: &'a str,
    /// Such as "NoSuchKey".
    code: &'a str,
    body: &'a str,
}

impl<'a> Response<'a> {
    /// The crate's types of errors are private, so only their text has these parts.
    fn new(cause: &'a str) -> Response<'a> {
        let after = |before: &str| cause.split_once(before).unwrap_or_default().1;
        let (status, body) = after("status code: ").split_once(':').unwrap_or_default();
        let (code, _) = after("<Code>").split_once('<').unwrap_or_default();
        Response { status, code: if consists_of(code, "") { code } else { "" }, body: body.trim() }
    }
}

fn innermost(error: &Error) -> String {
    let innermost = std::iter::successors(error.source(), |&cause| cause.source()).last();
    innermost.map_or_else(|| error.to_string(), |cause| cause.to_string())
}

/// Interprets the error of a conditional put, such as "the object exists". Returns `None` for an ordinary failure.
pub(super) fn creation(error: &Error) -> Option<Created> {
    let cause = innermost(error);
    let Response { status, code, .. } = Response::new(&cause);
    match error {
        // S3 answers 409 while another put of the name is under way, which may yet fail.
        Error::AlreadyExists { .. } if status.starts_with("409") && !code.ends_with("AlreadyExists") => None,
        Error::AlreadyExists { .. } => Some(Created::Exists),
        Error::NotImplemented { .. } => Some(Created::Unsupported),
        _ if status.starts_with("501") || code == "NotImplemented" => Some(Created::Unsupported),
        _ => None,
    }
}

/// The token for the page after the one that was requested with `sent`. A listing that does not advance would fill the memory.
pub(super) fn next_token(sent: Option<&str>, received: Option<String>) -> Result<Option<String>, StoreError> {
    // Some stores end a listing with an empty token.
    let next = received.filter(|token| !token.is_empty());
    if next.is_some() && next.as_deref() == sent {
        return Err(StoreError::lasting(
            "the store returned the same page of a listing twice; check that the store and each proxy in front of it support \
             continuation tokens",
        ));
    }
    Ok(next)
}

/// Explains why no client could be built.
pub(super) fn explain_setup(error: &Error, location: &Location) -> StoreError {
    let cause = without_secrets(&innermost(error), location);
    StoreError::settings(format!("check rsm.config.* and the files that it names ({cause})"))
}

/// Explains an error to an operator. Keeps only a response's status and code, since its body may repeat the credentials.
pub(super) fn explain(error: &Error, location: &Location) -> StoreError {
    let cause = innermost(error);
    let Response { status, code, body } = Response::new(&cause);
    // `object_store` reports a credential service's 404 as another variant. A proxy's error page lacks S3's error code.
    let is_s3 = matches!(location.place, Place::Bucket { provider: Provider::S3, .. });
    let is_of_proxy = is_s3 && code.is_empty() && !body.is_empty();
    let is_missing = matches!(error, Error::NotFound { .. }) && !is_of_proxy;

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
        _ if is_missing => (StoreErrorKind::NotFound, "the object or its bucket does not exist"),
        (Some("404"), _) => (
            StoreErrorKind::Unavailable,
            "a credential service or a proxy has failed; check this machine's role and rsm.config.endpoint",
        ),
        (Some("416"), _) => return StoreError::length(),
        (None, "") => return explain_connection(error, &cause, location),
        _ => (StoreErrorKind::Unavailable, "the store has failed"),
    };
    let response = without_secrets(format!("{status} {code}").trim(), location);
    StoreError::new(kind, format!("{advice} ({response})"))
}

/// Explains an error that came before any response.
fn explain_connection(error: &Error, cause: &str, location: &Location) -> StoreError {
    let advice = match refusal(error) {
        None => return StoreError::new(StoreErrorKind::Unavailable, without_secrets(cause, location)),
        Some(CertificateError::UnknownIssuer) => {
            "is from an unknown authority; set rsm.config.ssl.ca.location to a PEM file with that authority's certificate".to_owned()
        }
        Some(CertificateError::NotValidForNameContext { .. }) => {
            "is rejected, since no subject alternative name (SAN) in it is the host of rsm.config.endpoint".to_owned()
        }
        Some(other) => explain_certificate(other),
    };
    StoreError::settings(format!("the store's certificate {advice}"))
}

/// The reason why the store's certificate was refused, if that has caused the error.
fn refusal<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a CertificateError> {
    if let Some(rustls::Error::InvalidCertificate(refusal)) = error.downcast_ref() {
        return Some(refusal);
    }
    // The `source` of an I/O error skips the error that it wraps.
    match error.downcast_ref::<io::Error>() {
        Some(wrapper) => refusal(wrapper.get_ref()?),
        None => refusal(error.source()?),
    }
}

fn without_secrets(text: &str, location: &Location) -> String {
    let mut values: Vec<_> = location.options.values().collect();
    // Redact longer values first, since one value may contain another.
    values.sort_by_key(|value| std::cmp::Reverse(value.len()));
    let mut hidden = text.to_owned();
    for value in values {
        hidden = hidden.replace(value.as_str(), "(hidden)");
    }

    // Stop at a query string, which may contain a signature, and at markup, which is a response body.
    hidden.chars().take_while(|c| !c.is_control() && !"?<".contains(*c)).take(CAUSE_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(status: &str, body: &str) -> Box<dyn std::error::Error + Send + Sync> {
        format!("Server returned non-2xx status code: {status}: {body}").into()
    }

    fn explained(error: Error) -> StoreError {
        explain(&error, &Location::parse("s3://a", []).unwrap())
    }

    #[test]
    fn only_the_stores_own_404_says_that_an_object_is_missing() {
        for (body, kind) in [
            ("<Code>NoSuchKey</Code>", StoreErrorKind::NotFound),
            ("", StoreErrorKind::NotFound),
            ("<Code>NoSuchBucket</Code>", StoreErrorKind::Settings),
            ("404 page not found", StoreErrorKind::Unavailable),
        ] {
            let error = Error::NotFound { path: String::new(), source: response("404 Not Found", body) };
            assert_eq!(explained(error).kind(), kind, "{body}");
        }
        let of_credentials = Error::Generic { store: "S3", source: response("404 Not Found", "") };
        assert!(explained(of_credentials).is_transient());
    }

    #[test]
    fn a_conflict_between_two_puts_does_not_prove_that_the_object_exists() {
        for (status, body, created) in [
            ("412 Precondition Failed", "", Some(Created::Exists)),
            ("409 Conflict", "<Code>BlobAlreadyExists</Code>", Some(Created::Exists)),
            ("409 Conflict", "<Code>ConditionalRequestConflict</Code>", None),
        ] {
            let error = Error::AlreadyExists { path: String::new(), source: response(status, body) };
            assert_eq!(creation(&error), created, "{body}");
        }
        for (status, created) in
            [("501 Not Implemented", Some(Created::Unsupported)), ("503 Slow Down", None)]
        {
            assert_eq!(creation(&Error::Generic { store: "S3", source: response(status, "") }), created);
        }
    }

    #[test]
    fn a_listing_fails_if_its_token_does_not_advance() {
        assert_eq!(next_token(None, None).unwrap(), None);
        assert_eq!(next_token(Some("a"), Some(String::new())).unwrap(), None);
        assert_eq!(next_token(Some("a"), Some("b".into())).unwrap().as_deref(), Some("b"));
        assert!(!next_token(Some("a"), Some("a".into())).unwrap_err().is_transient());
    }

    #[test]
    fn an_unknown_issuer_is_final_and_names_the_setting() {
        let cause = io::Error::other(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer));
        let error = explained(Error::Generic { store: "S3", source: Box::new(cause) });
        assert!(!error.is_transient() && error.to_string().contains("rsm.config.ssl.ca.location"), "{error}");
    }
}
