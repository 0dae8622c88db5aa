//! Splits the lists of `super.users` and `peer.principals`.

/// The settings whose values are compared with the names of clients.
pub(super) const SETTINGS: [&str; 3] = ["peer.principals", "sasl.bootstrap.user", "super.users"];

/// Trims ASCII whitespace only, as Java does. Other Unicode whitespace is part of the name, which then names another user.
pub(super) fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c <= ' ')
}

/// Splits a list of principals at semicolons, because certificate subjects contain commas. A semicolon within a subject is
/// escaped with a backslash.
pub(super) fn entries(list: &str) -> impl Iterator<Item = &str> {
    let mut is_escaped = false;
    let separates = move |c: char| {
        let separates = c == ';' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        separates
    };
    list.split(separates).map(trim).filter(|entry| !entry.is_empty())
}

/// Returns the name in `User:NAME`. All certificates without a subject have the empty name, so it identifies nobody.
pub(super) fn user_of(principal: &str) -> Option<&str> {
    principal.strip_prefix("User:").filter(|name| !name.is_empty())
}
