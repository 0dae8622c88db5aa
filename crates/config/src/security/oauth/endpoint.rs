//! Fetches a JWKS from a file, or over HTTP or HTTPS. Redirects are not followed, so that only the operator decides where keys
//! come from. The CLI fetches its tokens in the same way.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use http::{Method, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use norn_env::clock::{self, Duration};
use norn_env::net::Stream;
use norn_env::tls::{ClientTls, HostCheck, TlsOptions};
use norn_env::{files, task, text};

use crate::security::keys::{Cause, Platform, StoreError, TrustStore, revocation_lists};

/// The timeout for connecting, the request and the response together.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The size limit of a fetched document. A key with its certificate has about two kilobytes.
const DOCUMENT_BYTES_MAX: usize = 1 << 20;
/// How long to wait for the body of an error response. Then the status is reported without a reason.
const REASON_TIMEOUT: Duration = Duration::from_secs(1);
/// How much of a provider's reason a message quotes.
const REASON_CHARS_MAX: usize = 300;
/// The fields that explain an error: those of RFC 6749, of Okta, and of most gateways.
const REASON_FIELDS: [&str; 4] = ["error", "error_description", "errorSummary", "message"];

/// `sasl.oauthbearer.jwks.endpoint.url`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoint {
    File(PathBuf),
    Http { uri: Uri, host: String, port: u16, has_tls: bool },
}

/// A request for a token.
pub struct Form {
    /// The value of the `Authorization` header.
    pub authorization: String,
    /// URL-encoded fields.
    pub body: String,
}

#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Trust(#[from] StoreError),
    #[error("this machine trusts no certificate authority; install ca-certificates, or set SSL_CERT_FILE")]
    NoRoots,
    #[error("there was no answer within {TIMEOUT:?}")]
    TimedOut,
    #[error("the answer has the status {0}")]
    Status(StatusCode),
    #[error("the answer is a redirect ({0}); use the redirect's target URL")]
    Redirect(StatusCode),
    #[error("the answer has the status {status}: {}", one_line(reason))]
    Explained { status: StatusCode, reason: String },
}

fn one_line(reason: &str) -> String {
    reason
        .chars()
        .take(REASON_CHARS_MAX)
        .map(|c| if c.is_alphanumeric() || c.is_ascii_graphic() { c } else { ' ' })
        .collect()
}

impl Endpoint {
    /// `None` unless it is a URL with the scheme `https`, `http` or `file`, and without a user.
    pub fn parse(url: &str) -> Option<Endpoint> {
        let (scheme, rest) = url.split_once(':')?;
        let (has_tls, default_port) = match scheme.to_ascii_lowercase().as_str() {
            "https" => (true, 443),
            "http" => (false, 80),
            "file" => {
                let path = rest.strip_prefix("//localhost/").map(|path| format!("/{path}"));
                let path = percent_decoded(path.as_deref().or(rest.strip_prefix("//")).unwrap_or(rest))?;
                if path.is_empty() {
                    return None;
                }
                return Some(Endpoint::File(path.into()));
            }
            _ => return None,
        };
        let uri: Uri = url.parse().ok()?;
        let authority = uri.authority().filter(|authority| !authority.as_str().contains('@'))?;
        let port = match authority.as_str().strip_prefix(authority.host())? {
            "" => default_port,
            port => port.strip_prefix(':')?.parse().ok()?,
        };
        let host = authority.host().trim_matches(['[', ']']).to_owned();
        if host.is_empty() {
            return None;
        }
        Some(Endpoint::Http { uri, host, port, has_tls })
    }

    /// Sends a POST with `form`, or a GET without one, and returns the body. A file endpoint is simply read. HTTPS trusts
    /// `trust_store`, or else the system's certificates.
    pub async fn send(
        &self,
        form: Option<&Form>,
        trust_store: Option<&TrustStore>,
        platform: Platform,
    ) -> Result<Bytes, FetchError> {
        self.send_unless_revoked(form, trust_store, None, platform).await
    }

    /// As [`Endpoint::send`], with the file of revocation lists for the provider's certificate.
    pub async fn send_unless_revoked(
        &self,
        form: Option<&Form>,
        trust_store: Option<&TrustStore>,
        lists: Option<&Path>,
        platform: Platform,
    ) -> Result<Bytes, FetchError> {
        let (uri, host, port, has_tls) = match self {
            Endpoint::File(path) => return Ok(files::read(path).await?),
            Endpoint::Http { uri, host, port, has_tls } => (uri, host, *port, *has_tls),
        };
        let tls = if has_tls { Some(client_tls(trust_store, lists, platform).await?) } else { None };
        let deadline = clock::now() + TIMEOUT;
        let fetch = async {
            let stream = Stream::connect_to(host, port, deadline).await?;
            match &tls {
                Some(tls) => request(stream.connect_tls(tls, host).await?, uri, form).await,
                None => request(stream, uri, form).await,
            }
        };
        let fetch = task::wait(|| format!("the keys at {self}"), fetch);
        clock::timeout_at(deadline, fetch).await.map_err(|_| FetchError::TimedOut)?
    }
}

/// Omits the query, which may contain a secret.
impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Endpoint::File(path) => write!(f, "{}", path.display()),
            Endpoint::Http { uri, .. } => f.write_str(uri.to_string().split('?').next().unwrap_or_default()),
        }
    }
}

fn percent_decoded(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok()
}

/// Reads the trusted certificates for each fetch, so that a change needs no restart.
async fn client_tls(
    trust_store: Option<&TrustStore>,
    lists: Option<&Path>,
    platform: Platform,
) -> Result<ClientTls, FetchError> {
    let roots = match trust_store {
        Some(store) => store.load(platform).await?,
        None => task::blocking("read the system's certificates", move || platform.system_roots()).await,
    };
    if roots.is_empty() {
        return Err(FetchError::NoRoots);
    }
    let mut options = TlsOptions { roots, ..TlsOptions::default() };
    if let Some(path) = lists {
        let store = path.display().to_string();
        let unreadable = |error: io::Error| StoreError {
            store: store.clone(),
            cause: Cause::Unreadable(error.to_string()),
        };
        options.crls = revocation_lists(&store, &files::read(path).await.map_err(unreadable)?)?;
    }
    Ok(ClientTls::new(&options, HostCheck::Verify).map_err(io::Error::other)?)
}

async fn request(stream: Stream, uri: &Uri, form: Option<&Form>) -> Result<Bytes, FetchError> {
    let request = Request::get(uri.path_and_query().map_or("/", |target| target.as_str()))
        .header(header::HOST, uri.authority().map_or("", |authority| authority.as_str()))
        .header(header::ACCEPT, "application/json")
        .header(header::USER_AGENT, "norn")
        .header(header::CONNECTION, "close");
    let request = match form {
        None => request.body(Full::<Bytes>::default()),
        Some(form) => request
            .method(Method::POST)
            .header(header::AUTHORIZATION, form.authorization.as_str())
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(Full::new(Bytes::from(form.body.clone()))),
    };
    let request = request.map_err(io::Error::other)?;
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream.into_io()));
    let (mut sender, connection) = handshake.await.map_err(io::Error::other)?;
    let exchange = async {
        let response = sender.send_request(request).await.map_err(io::Error::other)?;
        let status = response.status();
        let body = async {
            let body = Limited::new(response.into_body(), DOCUMENT_BYTES_MAX).collect().await;
            body.map(|body| body.to_bytes()).map_err(io::Error::other)
        };
        match status {
            StatusCode::OK => Ok(body.await?),
            _ if status.is_redirection() => Err(FetchError::Redirect(status)),
            _ => {
                let body = clock::timeout_at(clock::now() + REASON_TIMEOUT, body).await;
                let reason = body.ok().and_then(|body| reason_in(&body.ok()?, uri));
                Err(reason
                    .map_or(FetchError::Status(status), |reason| FetchError::Explained { status, reason }))
            }
        }
    };
    let transfer = async {
        // Never complete this branch: the request sees the connection's errors itself, and may still have a body to read after
        // the connection ends.
        let _ended = connection.await;
        std::future::pending::<Result<Bytes, FetchError>>().await
    };
    norn_env::select! {
        document = exchange => document,
        never = transfer => never,
    }
}

/// The reason in the JSON of an error. A field that repeats a value of the URL's query is left out, since that may be a secret.
fn reason_in(body: &[u8], uri: &Uri) -> Option<String> {
    let json: serde_json::Value = serde_json::from_str(&text::decode(body).ok()?).ok()?;
    let values = uri
        .query()
        .unwrap_or_default()
        .split('&')
        .map(|pair| pair.split_once('=').map_or(pair, |(_, value)| value));
    let values = values.filter(|value| !value.is_empty());
    let secrets: Vec<_> =
        values.flat_map(|value| [Some(value.to_owned()), percent_decoded(value)]).flatten().collect();
    let fields = REASON_FIELDS.iter().filter_map(|field| json[field].as_str());
    let shown: Vec<_> = fields.filter(|field| !secrets.iter().any(|secret| field.contains(secret))).collect();
    if shown.is_empty() {
        return None;
    }
    Some(shown.join(": "))
}
