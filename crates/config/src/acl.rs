//! The settings of the authorizer.

use std::collections::BTreeSet;

use norn_core::acl::{Authorization, MODE_SETTING, Mode, Policy, Principal};

use super::error::{ConfigError, Warning};
use super::findings::{invalid, note, unsupported};
use super::posture::is_secured;
use super::principals::{entries, user_of};
use super::typed::Config;
use super::values::Values;

const CLASS: &str = "authorizer.class.name";
const SUPER_USERS: &str = "super.users";
const ALLOW_IF_NO_ACL: &str = "allow.everyone.if.no.acl.found";

const STANDARD_AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
/// The authorizer class of ZooKeeper-based Kafka, which applies the same rules.
const FORMER_AUTHORIZER: &str = "kafka.security.authorizer.AclAuthorizer";

/// Whether and how this broker authorizes requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AclSettings {
    /// Whether `authorizer.class.name` is set.
    pub enabled: bool,
    pub super_users: BTreeSet<Principal>,
    /// `allow.everyone.if.no.acl.found`.
    pub allow_if_no_acl: bool,
    /// The authorizer mode that applies unless a cluster-wide mode is set.
    pub mode: Mode,
}

impl AclSettings {
    pub(super) fn new(values: &Values) -> AclSettings {
        AclSettings {
            enabled: !class(values).is_empty(),
            super_users: super_users(values).filter_map(user_of).map(Principal::user).collect(),
            allow_if_no_acl: values.flag(ALLOW_IF_NO_ACL),
            mode: values.value(MODE_SETTING).map(Mode::of).unwrap_or_default(),
        }
    }
}

impl Config {
    /// Returns the settings that a broker registers, so that other nodes can derive the cluster's rules from them.
    pub fn authorization(&self) -> Authorization {
        let acl = &self.acl;
        Authorization {
            mode: acl.enabled.then_some(acl.mode),
            policy: Policy { super_users: acl.super_users.clone(), allow_if_no_acl: acl.allow_if_no_acl },
            is_secured: is_secured(self.values(), &self.listeners),
        }
    }
}

fn class(values: &Values) -> &str {
    values.value(CLASS).unwrap_or_default()
}

fn super_users(values: &Values) -> impl Iterator<Item = &str> {
    entries(values.value(SUPER_USERS).unwrap_or_default())
}

pub(super) fn check(values: &Values, warnings: &mut Vec<Warning>, errors: &mut Vec<ConfigError>) {
    let settings = AclSettings::new(values);
    if !["", STANDARD_AUTHORIZER, FORMER_AUTHORIZER].contains(&class(values)) {
        errors.push(unsupported(
            values,
            CLASS,
            format!("Norn only implements the rules of {STANDARD_AUTHORIZER}"),
        ));
    } else if settings.enabled && settings.super_users.is_empty() && !settings.allow_if_no_acl {
        let text = format!("{SUPER_USERS} is empty, so nobody can create the first ACL, or repair a lockout");
        warnings.push(note(values, CLASS, text));
    }
    if super_users(values).any(|user| Principal::parse(user).is_none()) {
        errors.push(invalid(
            values,
            SUPER_USERS,
            "principals with semicolons between them, as in User:alice;User:bob",
        ));
    }
    if super_users(values)
        .any(|user| user_of(user).is_none_or(|name| name != name.trim() || name.contains(",User:")))
    {
        let text = "names are compared exactly, so an entry has no effect unless it is User:NAME, without spaces and separated from the next entry by ;";
        warnings.push(note(values, SUPER_USERS, text));
    }

    let denies = values.is_stated(ALLOW_IF_NO_ACL) && !settings.allow_if_no_acl;
    if !settings.enabled && (denies || !settings.super_users.is_empty()) {
        let text = format!("each client may do everything, since {CLASS} is not set");
        warnings.push(note(values, if denies { ALLOW_IF_NO_ACL } else { SUPER_USERS }, text));
    }
    if values.is_stated(MODE_SETTING) && !settings.enabled {
        errors.push(invalid(
            values,
            MODE_SETTING,
            format!("set together with {CLASS}={STANDARD_AUTHORIZER}"),
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Layer, Source};

    fn read(settings: &[(&str, &str)]) -> Result<AclSettings, Vec<ConfigError>> {
        let layer = |(key, value): &(&str, &str)| Layer {
            key: (*key).to_owned(),
            value: (*value).to_owned(),
            source: Source::Dynamic,
        };
        Config::from_layers(settings.iter().map(layer).collect()).map(|(config, _)| config.acl)
    }

    #[test]
    fn super_users_are_separated_by_semicolons_only() {
        let read = read(&[(CLASS, STANDARD_AUTHORIZER), (SUPER_USERS, "User:CN=a,O=b; User:c;")]).unwrap();
        assert!(read.enabled && !read.allow_if_no_acl && read.mode == Mode::Enforce);
        assert_eq!(read.super_users, BTreeSet::from(["CN=a,O=b", "c"].map(Principal::user)));
    }

    #[test]
    fn the_names_of_super_users_are_exact() {
        let read = read(&[(SUPER_USERS, "User:;user:a;User:CN=b\\;User:c;User:d\u{a0}")]);
        assert_eq!(
            read.unwrap().super_users,
            BTreeSet::from([r"CN=b\;User:c", "d\u{a0}"].map(Principal::user))
        );
    }

    #[test]
    fn a_setting_that_cannot_be_honoured_fails_the_start() {
        for setting in [(CLASS, "com.example.Authorizer"), (SUPER_USERS, "alice"), (MODE_SETTING, "enforce")]
        {
            let errors = read(&[setting]).unwrap_err();
            assert!(errors.len() == 1 && errors[0].to_string().contains(setting.0), "{errors:?}");
        }
    }
}
