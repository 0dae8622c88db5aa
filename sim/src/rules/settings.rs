//! `settings`: a node applies its settings as stated, warns about exactly those that need a warning, and rejects invalid ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use norn_config::{Config, ConfigError, Layer, Source, Warning};

type Settings = BTreeMap<String, String>;

const SECRET: &str = "hunter2";
/// Settings with which no node may start.
const MISTAKES: &[(&str, &str)] = &[
    ("authorizer.class.name", "com.example.Authorizer"),
    ("broker.id", "999"),
    ("cluster.id", "no id"),
    ("controller.quorum.bootstrap.servers", "no-port"),
    ("controller.quorum.voters", "1@a:1,1@b:1"),
    ("group.min.session.timeout.ms", "2000000000"),
    ("http.ssl.client.auth", "required"),
    ("listener.name.controller.sasl.bootstrap.user", "alice"),
    ("listener.name.none.ssl.key.password", SECRET),
    ("listener.security.protocol.map", "PLAINTEXT"),
    ("log.dirs", "/data/0,/data/0"),
    ("num.partitions", "0"),
    ("peer.principals", "node"),
    ("security.inter.broker.protocol", "NONE"),
    ("ssl.client.auth", "always"),
    ("ssl.provider", "Other"),
    ("super.users", "alice"),
];

/// Describes the first error in how a node parses `all` its settings. The tape chose those in `of_tape`, and the world's security
/// setup chose the rest.
pub fn flaw(seed: u64, all: &Settings, of_tape: &Settings) -> Option<String> {
    let (config, warnings) = parse(all).ok()?;
    let (name, value) = MISTAKES[seed as usize % MISTAKES.len()];
    wrong_value(&config, all)
        .or_else(|| wrong_synonym(&config, all))
        .or_else(|| wrong_warning(&config, &warnings, all, of_tape))
        .or_else(|| wrong_refusal(all, name, value))
}

fn parse(settings: &Settings) -> Result<(Config, Vec<Warning>), Vec<ConfigError>> {
    Config::from_layers(
        settings.iter().map(|(name, value)| Layer::new(Source::Default, name, value)).collect(),
    )
}

/// Compares the fields that change only the timing or the limits of a run, which clients hardly notice.
fn wrong_value(config: &Config, all: &Settings) -> Option<String> {
    let millis = |time: Duration| time.as_millis() as u64;
    let silence: Option<u64> = ["broker.silence.timeout.ms", "broker.session.timeout.ms"]
        .into_iter()
        .filter_map(|name| all.get(name)?.parse().ok())
        .min();
    if millis(config.sessions.silence_timeout)
        != silence.unwrap_or(2_000).min(millis(config.sessions.timeout))
    {
        return Some(format!(
            "the silence timeout does not match the settings: it is {:?}",
            config.sessions.silence_timeout
        ));
    }

    let fields = [
        ("broker.session.timeout.ms", millis(config.sessions.timeout)),
        ("fetch.max.bytes", config.network.fetch_max_bytes as u64),
        ("group.initial.rebalance.delay.ms", millis(config.groups.initial_rebalance_delay)),
        ("group.max.size", config.groups.max_size as u64),
        ("log.dir.stall.timeout.ms", millis(config.storage.stall_timeout)),
        ("log.retention.check.interval.ms", millis(config.storage.retention_check_interval)),
        ("max.connections", config.network.max_connections as u64),
        ("max.connections.per.ip", config.network.max_connections_per_ip as u64),
        ("offsets.commit.timeout.ms", millis(config.offsets.commit_timeout)),
        ("offsets.retention.check.interval.ms", millis(config.offsets.retention_check_interval)),
        ("offsets.retention.minutes", config.offsets.retention.as_secs() / 60),
        ("producer.id.expiration.ms", millis(config.producers.id_expiration)),
        ("queued.max.requests", config.network.queued_max_requests as u64),
        ("replica.lag.time.max.ms", millis(config.replication.lag_time_max)),
        ("transaction.max.timeout.ms", millis(config.transactions.max_timeout)),
        ("transactional.id.expiration.ms", millis(config.transactions.id_expiration)),
    ];
    fields.into_iter().find_map(|(name, used)| {
        let stated: u64 = all.get(name)?.parse().ok()?;
        (stated != used).then(|| format!("{name} is set to {stated}, but {used} is in effect"))
    })
}

/// Of the stated names of one setting, topics must inherit the first.
fn wrong_synonym(config: &Config, all: &Settings) -> Option<String> {
    let inherited = config.values().effective();
    norn_config::settings().filter(|setting| !setting.synonyms.is_empty()).find_map(|setting| {
        let names =
            || std::iter::once(setting.name).chain(setting.synonyms.iter().map(|synonym| synonym.name));
        let first = names().find(|name| all.contains_key(*name))?;
        let used: Vec<_> = names().filter(|name| inherited.contains_key(*name)).collect();
        (used != [first]).then(|| format!("{first} is set, but {used:?} are in effect"))
    })
}

fn wrong_warning(
    config: &Config,
    warnings: &[Warning],
    all: &Settings,
    of_tape: &Settings,
) -> Option<String> {
    let mut warned = BTreeSet::new();
    for warning in warnings {
        let (Warning::Ignored { name, .. } | Warning::Note { name, .. } | Warning::Repeated { name, .. }) =
            warning;
        // An edited tape may have any setting that deserves a warning.
        if !needs_warning(config, all, name).unwrap_or(of_tape.contains_key(name)) {
            return Some(format!("unexpected warning: {warning}"));
        }
        warned.insert(name);
    }

    let silent =
        all.keys().find(|name| !warned.contains(name) && needs_warning(config, all, name) == Some(true))?;
    Some(format!("expected a warning about {silent}, but there is none"))
}

/// `None` if this rule does not know.
fn needs_warning(config: &Config, all: &Settings, name: &str) -> Option<bool> {
    let value = |name: &str| config.values().value(name);
    let number = |name: &str| value(name)?.parse::<i64>().ok();
    if name.starts_with("listener.name.client.") {
        return Some(config.listeners.iter().all(|listener| listener.name != "CLIENT"));
    }
    let setting = norn_config::setting(name)?;
    if setting.without_effect.is_some() {
        return Some(value(name) != setting.default);
    }

    for group in ["group.consumer.", "group.share."] {
        let Some(rest) = name.strip_prefix(group) else { continue };
        let (Some(min), Some(max)) =
            (number(&format!("{group}min.{rest}")), number(&format!("{group}max.{rest}")))
        else {
            continue;
        };
        let is_too_rare =
            rest == "heartbeat.interval.ms" && number(name) >= number(&format!("{group}session.timeout.ms"));
        return Some(is_too_rare || !(min..=max).contains(&number(name)?));
    }

    let quorum = config.quorum.as_ref();
    match (name, value(name)?) {
        ("process.roles", roles) => Some(roles == "broker" && quorum?.voters.contains_key(&config.node_id)),
        ("listeners" | "controller.quorum.bootstrap.servers", _) if quorum.is_some() => Some(false),
        ("default.replication.factor" | "offsets.topic.replication.factor" | "min.insync.replicas", _) => {
            let has_peers = quorum.is_some_and(|quorum| quorum.voters.len() > 1);
            (has_peers || !all.contains_key(name)).then_some(false)
        }
        ("group.consumer.assignors", "range,uniform")
        | ("group.consumer.migration.policy", "upgrade")
        | ("replica.selector.class", "org.apache.kafka.common.replica.RackAwareReplicaSelector") => {
            Some(false)
        }
        _ => None,
    }
}

fn wrong_refusal(all: &Settings, name: &str, value: &str) -> Option<String> {
    let mut mistaken = all.clone();
    // `broker.id` can only contradict a stated id.
    mistaken.entry("node.id".to_owned()).or_insert_with(|| "1".to_owned());
    mistaken.insert(name.to_owned(), value.to_owned());
    let Err(errors) = parse(&mistaken) else {
        return Some(format!("the invalid setting {name}={value} was accepted"));
    };
    errors
        .iter()
        .any(|error| error.to_string().contains(SECRET))
        .then(|| format!("an error message reveals the secret value of {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(name: &str, value: &str) -> Settings {
        [("node.id", "1"), (name, value)].map(|(name, value)| (name.to_owned(), value.to_owned())).into()
    }

    #[test]
    fn each_mistake_is_refused_and_a_valid_setting_is_not() {
        let all = with("log.preallocate", "true");
        for seed in 0..MISTAKES.len() as u64 {
            assert_eq!(flaw(seed, &all, &all), None);
        }
        assert!(wrong_refusal(&all, "num.partitions", "2").is_some());
    }

    #[test]
    fn a_missing_warning_and_a_needless_one_are_flaws() {
        let all = with("log.preallocate", "true");
        let (config, warnings) = parse(&all).unwrap();
        assert!(wrong_warning(&config, &[], &all, &all).is_some());
        assert!(wrong_warning(&Config::default(), &warnings, &all, &all).is_some());
    }

    #[test]
    fn a_setting_that_is_not_in_effect_is_a_flaw() {
        assert!(wrong_value(&Config::default(), &with("max.connections", "7")).is_some());
        assert!(wrong_synonym(&Config::default(), &with("log.retention.hours", "7")).is_some());
    }
}
