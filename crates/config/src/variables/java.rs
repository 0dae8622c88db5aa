//! The options of Java in `KAFKA_OPTS` that tighten a broker's TLS. The variable is often set for Kafka's tools, so an option only
//! counts where it would have an effect on this node.

use super::protection::{Node, Target};
use crate::source::env_of_property;

/// Returns the errors for the options in the variable `var`.
pub(super) fn errors(node: &Node<'_>, var: &str, options: &str) -> Vec<String> {
    let target = node.target(None);
    let error = |option: &str| {
        let (property, value) = option.trim_matches(['"', '\'']).strip_prefix("-D")?.split_once('=')?;
        let name = missing_setting(&target, property, value)?;
        Some(format!(
            "-D{property} in {var} asks for protection that this node would lack, since Norn runs no Java: set {}, or remove the \
             option to start without that protection",
            env_of_property(name)
        ))
    };
    options.split_whitespace().filter_map(error).collect()
}

/// Returns the setting that does what the system property asks for, if the node lacks it.
fn missing_setting(target: &Target, property: &str, value: &str) -> Option<&'static str> {
    let name = match property {
        "com.sun.net.ssl.checkRevocation" if value.eq_ignore_ascii_case("true") => "ssl.crl.location",
        "javax.net.ssl.trustStore" => "ssl.truststore.location",
        "jdk.tls.server.cipherSuites" => "ssl.cipher.suites",
        "jdk.tls.server.protocols" => "ssl.enabled.protocols",
        _ => return None,
    };
    let is_missing = target.has_tls && !target.gives(name, value);
    is_missing.then_some(name)
}
