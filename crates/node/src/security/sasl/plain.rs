//! The only message of PLAIN (RFC 4616). Pure.

use norn_config::Secret;

/// User and password. The error says what is wrong with the message.
pub(super) fn parse(message: &[u8]) -> Result<(String, Secret), &'static str> {
    let message = std::str::from_utf8(message).map_err(|_| "it is not UTF-8")?;
    let parts: Vec<&str> = message.splitn(4, '\0').collect();
    let [acts_as, user, password] = parts[..] else { return Err("it does not have three parts") };
    if user.is_empty() || password.is_empty() {
        return Err("the user or the password is empty");
    }
    if !acts_as.is_empty() && acts_as != user {
        return Err("the authorization id differs from the user");
    }
    Ok((user.to_owned(), Secret::new(password)))
}
