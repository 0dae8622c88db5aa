//! Handles dynamic changes (KIP-226) to unsupported settings, which the controller does not need to process.

use norn_core::controller::{ConfigEdit, ConfigOp, ControllerError};

use super::{threads::check_change, unsupported::check_value};

/// Drops edits that set an unsupported setting to the value that matches Norn's behaviour. Any other value is an error.
pub fn effective_edits(edits: Vec<ConfigEdit>) -> Result<Vec<ConfigEdit>, ControllerError> {
    let mut effective = Vec::with_capacity(edits.len());
    for edit in edits {
        let value = match (&edit.value, edit.op) {
            (Some(value), _) => value.as_str(),
            (None, ConfigOp::Delete) => "",
            (None, _) => return Err(ControllerError::NullEdit { name: edit.name }),
        };
        match (check_value(&edit.name, value).or_else(|| check_change(&edit.name, value)), edit.op) {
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
    fn another_value_of_an_unsupported_setting_is_an_error_with_the_reason() {
        for (name, op, value) in [
            ("num.io.threads", ConfigOp::Set, "9"),
            ("kafka.metrics.reporters", ConfigOp::Append, "A"),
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
