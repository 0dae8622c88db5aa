//! Handles dynamic changes (KIP-226) that Kafka would apply, to settings that Norn lacks or reads only at startup.

use norn_core::controller::{ConfigEdit, ConfigOp, ControllerError};
use norn_core::metadata::ConfigType;

use super::scoped::{self, Scope};
use super::table::setting;
use super::threads::check_change;
use super::typed::Config;
use super::unsupported::{check_value, same_value};

/// The settings of listeners that Kafka can change while it runs, beside those that start with `ssl.`.
const OF_LISTENERS: [&str; 5] = [
    "config.providers",
    "listener.security.protocol.map",
    "listeners",
    "sasl.enabled.mechanisms",
    "sasl.mechanism.inter.broker.protocol",
];

const READ_AT_STARTUP: &str = "Norn reads it at startup, and reloads only the files of key stores and trust stores; change the \
                               node's own settings, and restart it";

fn is_of_listeners(name: &str) -> bool {
    name.starts_with("ssl.") || OF_LISTENERS.contains(&name)
}

impl Config {
    /// Returns whether a setting that Norn reads only at startup, unlike Kafka, already has this value. Scripts set the location
    /// of a key store again to reload it, and tools write back what they have read.
    pub fn has_startup_value(&self, name: &str, value: &str) -> bool {
        let value = value.trim();
        if let Some(count) = self.threads().by_name(name) {
            return value.parse() == Ok(count);
        }

        let (def, values) = match (scoped::parse(name), setting(name)) {
            (Some((prefix, def)), _) => {
                let scope = Scope::named(prefix, def.name, &self.values.listener_names(), false);
                let Ok(scope) = scope else { return false };
                (def, self.values.within(&scope))
            }
            (None, Some(def)) => (def, self.values.clone()),
            (None, None) => return false,
        };
        // The other settings include the passwords of users, which the response would confirm.
        if !is_of_listeners(def.name) {
            return false;
        }
        let present = values.value(def.name).unwrap_or_default();
        if def.kind == ConfigType::List { same_value(value, present) } else { value == present }
    }
}

/// Like [`check_value`], for the settings of listeners. The controller does not know a broker's values, so the broker has
/// removed the edits that repeat them.
fn check_listener_change(name: &str) -> Option<Result<(), &'static str>> {
    let is_static = scoped::parse(name).is_some() || (is_of_listeners(name) && setting(name).is_some());
    is_static.then_some(Err(READ_AT_STARTUP))
}

/// Drops edits that set an unsupported setting to the value that matches Norn's behaviour. Any other value is an error.
pub fn effective_edits(edits: Vec<ConfigEdit>) -> Result<Vec<ConfigEdit>, ControllerError> {
    let mut effective = Vec::with_capacity(edits.len());
    for edit in edits {
        let value = match (&edit.value, edit.op) {
            (Some(value), _) => value.as_str(),
            (None, ConfigOp::Delete) => "",
            (None, _) => return Err(ControllerError::NullEdit { name: edit.name }),
        };
        let checked = check_value(&edit.name, value)
            .or_else(|| check_change(&edit.name, value))
            .or_else(|| check_listener_change(&edit.name));
        match (checked, edit.op) {
            (None, _) => effective.push(edit),
            (Some(_), ConfigOp::Delete) | (Some(Ok(())), ConfigOp::Set | ConfigOp::Append) => {}
            (Some(checked), _) => {
                let reason = checked.err().unwrap_or("Norn does not support this setting");
                return Err(ControllerError::Unsupported { name: edit.name, reason });
            }
        }
    }
    Ok(effective)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edit(name: &str, op: ConfigOp, value: Option<&str>) -> ConfigEdit {
        ConfigEdit { name: name.to_owned(), op, value: value.map(str::to_owned) }
    }

    #[test]
    fn edits_to_the_fixed_value_of_an_unsupported_setting_are_removed() {
        let without_effect = [
            edit("num.io.threads", ConfigOp::Set, Some(" 8 ")),
            edit("socket.send.buffer.bytes", ConfigOp::Set, Some("102400")),
            edit("socket.send.buffer.bytes", ConfigOp::Set, Some("-1")),
            edit("num.io.threads", ConfigOp::Delete, None),
            edit("kafka.metrics.reporters", ConfigOp::Append, Some("")),
        ];
        assert_eq!(effective_edits(without_effect.to_vec()), Ok(vec![]));
        let supported = edit("log.retention.ms", ConfigOp::Set, Some("5"));
        assert_eq!(effective_edits(vec![supported.clone()]), Ok(vec![supported]));
    }

    #[test]
    fn only_the_present_values_of_listeners_and_threads_may_be_set_again() {
        let stated = [("listener.name.plaintext.ssl.enabled.protocols", "TLSv1.3"), ("num.io.threads", "12")];
        let layers = stated.map(|(name, value)| crate::Layer::new(crate::Source::Default, name, value));
        let (config, _) = Config::from_layers(layers.into()).unwrap();
        for (name, value) in stated.into_iter().chain([("listeners", "PLAINTEXT://127.0.0.1:9092")]) {
            assert!(config.has_startup_value(name, value), "{name}");
            assert!(!config.has_startup_value(name, "13"), "{name}");
        }
        for (name, value) in
            [("ssl.enabled.protocols", "TLSv1.3"), ("node.id", "1"), ("sasl.jaas.config", "")]
        {
            assert!(!config.has_startup_value(name, value), "{name}");
        }
    }

    #[test]
    fn another_value_of_an_unsupported_setting_is_an_error_with_the_reason() {
        for (name, op, value) in [
            ("num.io.threads", ConfigOp::Set, "9"),
            ("kafka.metrics.reporters", ConfigOp::Append, "A"),
            ("listener.name.out.ssl.keystore.location", ConfigOp::Set, "/other"),
            ("sasl.enabled.mechanisms", ConfigOp::Append, "PLAIN"),
            ("sasl.kerberos.principal.to.local.rules", ConfigOp::Subtract, "DEFAULT"),
        ] {
            let error = effective_edits(vec![edit(name, op, Some(value))]).unwrap_err();
            assert!(matches!(&error, ControllerError::Unsupported { .. }), "{error}");
            assert!(error.to_string().starts_with(&format!("{name} cannot be changed: Norn ")), "{error}");
        }
        let null = effective_edits(vec![edit("num.io.threads", ConfigOp::Set, None)]);
        assert!(matches!(null, Err(ControllerError::NullEdit { .. })));
    }
}
