//! The messages of OAUTHBEARER (RFC 7628). Pure.

use norn_config::Secret;

use super::scram::gs2_header;

/// The server's response to a token that it rejects. The client acknowledges it before the login fails.
pub(super) const INVALID_TOKEN: &str = r#"{"status":"invalid_token"}"#;

/// The client's first message.
pub(super) struct Initial {
    /// The authorization id, which must be the token's subject.
    pub acts_as: Option<String>,
    pub token: Secret,
}

/// Parses the client's first message. Its extensions (KIP-342) are ignored, as by Kafka's built-in validator.
pub(super) fn parse(message: &[u8]) -> Result<Initial, &'static str> {
    let message = std::str::from_utf8(message).map_err(|_| "it is not UTF-8")?;
    let (acts_as, rest) = gs2_header(message)?;
    let pairs = rest.strip_circumfix('\x01', "\x01\x01");
    let mut token = None;
    for pair in pairs.ok_or("its separators are missing")?.split('\x01') {
        let (key, value) = pair.split_once('=').ok_or("an extension has no value")?;
        if key != "auth" {
            continue;
        }
        let bearer = value.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        let (_, bearer) = bearer.ok_or("its scheme is not Bearer")?;
        if token.replace(Secret::new(bearer.trim_start())).is_some() {
            return Err("it has two tokens");
        }
    }
    Ok(Initial { acts_as, token: token.ok_or("it has no token")? })
}
