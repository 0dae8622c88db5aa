//! Formats faults as human-readable text.

use std::fmt;

use serde_json::Value;

use norn_clients::broker_name;

use super::Fault;

impl Fault {
    /// Formats a fault that is injected into the source cluster of a mirror.
    pub fn at_source(&self) -> String {
        crate::tape::mirror::at_source(&format!("{self} (at the source)"))
    }
}

/// The kind, and then the fields of the tape: `peer-cut broker-1 cut=both for_ms=900 other=broker-3`. A tape counts brokers from 0, but
/// this text names them as logs and findings do.
impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind().name())?;
        if let Some(node) = self.node_name() {
            write!(f, " {node}")?;
        }
        let Ok(Value::Object(fields)) = serde_json::to_value(self) else { return Ok(()) };
        for (name, value) in &fields {
            match (name.as_str(), value, value.as_u64()) {
                ("kind" | "broker", ..) => {}
                ("client", ..) if self.broker().is_none() => {}
                ("other" | "to", _, Some(broker)) => write!(f, " {name}={}", broker_name(broker as usize))?,
                ("log" | "message", Value::Null, _) => {}
                (_, Value::Null, _) => write!(f, " {name}=all")?,
                (_, Value::String(text), _) => write!(f, " {name}={text}")?,
                _ => write!(f, " {name}={value}")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::Direction;
    use super::*;

    #[test]
    fn nodes_have_the_names_of_the_logs() {
        let cut = Fault::PeerCut { broker: 0, other: 2, cut: Direction::Both, for_ms: 900 };
        assert_eq!(cut.to_string(), "peer-cut broker-1 cut=both for_ms=900 other=broker-3");
        let reset = Fault::LinkReset { broker: 1, client: None };
        assert_eq!(reset.to_string(), "link-reset broker-2 client=all");
        let crash = Fault::ClientCrash { client: 4, down_ms: 5 };
        assert_eq!(crash.to_string(), "client-crash client-4 down_ms=5");
    }
}
