//! Which kinds of resources have settings (ListConfigResources, KIP-1142).

use norn_protocol::ErrorCode;
use strum::VariantArray;

/// A kind of resource that can be listed (`ConfigResource.Type`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, VariantArray)]
pub enum ConfigResourceType {
    Topic = 2,
    Broker = 4,
    BrokerLogger = 8,
    ClientMetrics = 16,
    Group = 32,
}

impl ConfigResourceType {
    /// Kafka's number.
    pub fn code(self) -> i8 {
        self as i8
    }
}

/// The kinds of resources that a request names, or else all. Version 0 knows client metrics only. Fails with UNSUPPORTED_VERSION
/// for a kind that the version does not know.
pub fn config_resource_types(version: i16, requested: &[i8]) -> Result<Vec<ConfigResourceType>, ErrorCode> {
    let known = match version {
        0 => &[ConfigResourceType::ClientMetrics][..],
        _ => ConfigResourceType::VARIANTS,
    };
    if requested.iter().any(|code| !known.iter().any(|kind| kind.code() == *code)) {
        return Err(ErrorCode::UnsupportedVersion);
    }
    let wanted = known.iter().filter(|kind| requested.is_empty() || requested.contains(&kind.code()));
    Ok(wanted.copied().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_asks_for_what_it_names_or_all_that_its_version_knows() {
        use ConfigResourceType::{Broker, ClientMetrics, Topic};
        assert_eq!(config_resource_types(0, &[]), Ok(vec![ClientMetrics]));
        assert_eq!(config_resource_types(1, &[]).unwrap().len(), 5);
        assert_eq!(config_resource_types(1, &[4, 2, 2]), Ok(vec![Topic, Broker]));
        assert_eq!(config_resource_types(0, &[2]), Err(ErrorCode::UnsupportedVersion));
        assert_eq!(config_resource_types(1, &[2, 3]), Err(ErrorCode::UnsupportedVersion));
    }
}
