//! The limits on the connections of single hosts and single listeners.

use std::net::IpAddr;

use norn_core::metadata::list;

use super::typed::Config;

/// A host in a setting or a quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Host<'a> {
    Address(IpAddr),
    Name(&'a str),
}

impl<'a> Host<'a> {
    /// Returns `None` if the text is no IP address, and cannot be a host name.
    pub fn parse(text: &'a str) -> Option<Host<'a>> {
        let in_brackets = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        if let Ok(address) = in_brackets.unwrap_or(text).parse::<IpAddr>() {
            return Some(Host::Address(address.to_canonical()));
        }
        let has_name_chars = text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
        // A text without letters is a mistyped address.
        let has_letter = text.contains(|c: char| c.is_ascii_alphabetic());
        (has_name_chars && has_letter).then_some(Host::Name(text))
    }
}

/// Returns the hosts and their limits in a value of `max.connections.per.ip.overrides`, or `None` if it is malformed.
pub fn host_limits(value: &str) -> Option<Vec<(Host<'_>, usize)>> {
    let mut limits = vec![];
    for entry in list(value) {
        let (host, count) = entry.rsplit_once(':')?;
        limits.push((Host::parse(host.trim())?, count.trim().parse().ok()?));
    }
    Some(limits)
}

/// The limits of one listener, which apply in addition to those of the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListenerLimits {
    /// `listener.name.NAME.max.connections`.
    pub connections_max: Option<usize>,
    /// `listener.name.NAME.max.connection.creation.rate`.
    pub creation_rate: Option<u64>,
}

impl Config {
    pub fn listener_limits(&self, listener: &str) -> ListenerLimits {
        let values = self.values.of_listener(listener);
        let own = |name: &str| {
            let has_prefix = values.stated_name(name) != name;
            if has_prefix { values.number(name).map(i64::unsigned_abs) } else { None }
        };
        ListenerLimits {
            connections_max: own("max.connections").map(|max| max as usize),
            creation_rate: own("max.connection.creation.rate"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Layer, Source};

    #[test]
    fn hosts_are_names_or_addresses_of_either_family() {
        let address = |text: &str| Host::Address(text.parse().unwrap());
        assert_eq!(
            host_limits("gateway-1:100, ::1:0,[::ffff:10.0.0.1] : 7"),
            Some(vec![(Host::Name("gateway-1"), 100), (address("::1"), 0), (address("10.0.0.1"), 7)])
        );
        assert_eq!(host_limits(""), Some(vec![]));
        for value in ["gateway", "gateway:many", "gateway:-1", ":1", "10.0.0.0/8:1", "10.0.0.256:1", "a b:1"]
        {
            assert_eq!(host_limits(value), None, "{value}");
        }
    }

    #[test]
    fn a_listener_inherits_no_limit_of_the_broker() {
        let settings =
            [("max.connection.creation.rate", "5"), ("listener.name.plaintext.max.connections", "7")];
        let layers = settings.map(|(name, value)| Layer::new(Source::Default, name, value));
        let (config, warnings) = Config::from_layers(layers.into()).unwrap();
        assert!(warnings.is_empty(), "{warnings:?}");
        let expected = ListenerLimits { connections_max: Some(7), creation_rate: None };
        assert_eq!(config.listener_limits("PLAINTEXT"), expected);
    }
}
