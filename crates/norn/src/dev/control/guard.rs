//! Recognises the requests that a browser makes for a web page. The control port has no login, and any page can reach loopback. Pure.

use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, header};

pub fn is_from_page(headers: &HeaderMap) -> bool {
    headers.contains_key(header::ORIGIN) || headers.get("sec-fetch-site").is_some_and(|site| site != "none")
}

/// Whether the request names a host that a site could have pointed at this machine (DNS rebinding). A name without a dot, such as
/// that of a container, belongs to no site.
pub fn has_foreign_host(headers: &HeaderMap, advertised_host: &str) -> bool {
    let Some(value) = headers.get(header::HOST) else { return false };
    let Ok(authority) = Authority::try_from(value.as_bytes()) else { return true };
    let host = authority.host().trim_matches(['[', ']']);
    host.contains('.') && host.parse::<IpAddr>().is_err() && !host.eq_ignore_ascii_case(advertised_host)
}
