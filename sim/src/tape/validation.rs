//! Rejects tapes from files that the run could not execute as written.

use std::collections::BTreeSet;

use norn_clients::workload::Role;
use norn_log::LogId;
use serde_json::Value;

use super::{BrokerNode, STORE_URL, Tape, Timed};
use crate::faults::{self, Fault};

/// The paths of all fields in `json` that are missing in `tape`, which was parsed from it.
pub fn unknown_fields(json: &Value, tape: &Tape) -> Vec<String> {
    let mut unknown = vec![];
    // Unknown fields are missing when the parsed tape is serialised again.
    if let Ok(read) = serde_json::to_value(tape) {
        compare(json, &read, "", &mut unknown);
    }
    unknown
}

fn compare(json: &Value, read: &Value, at: &str, unknown: &mut Vec<String>) {
    match (json, read) {
        (Value::Object(json), Value::Object(read)) => {
            for (name, value) in json {
                let at = if at.is_empty() { name.clone() } else { format!("{at}.{name}") };
                match read.get(name) {
                    Some(read) => compare(value, read, &at, unknown),
                    None => unknown.push(format!("unknown field {at}")),
                }
            }
        }
        (Value::Array(json), Value::Array(read)) => {
            for (i, (json, read)) in json.iter().zip(read).enumerate() {
                compare(json, read, &format!("{at}[{i}]"), unknown);
            }
        }
        _ => {}
    }
}

impl Tape {
    /// Why the tape cannot be executed as written: references to missing brokers, directories, clients or topics,
    /// duplicate names, or unordered faults.
    pub fn contradictions(&self) -> Vec<String> {
        let mut found = self.fault_contradictions();
        found.extend(self.mirror.iter().flat_map(|mirror| mirror.contradictions(self)));
        let mut numbers = BTreeSet::new();
        let topics = &self.clients.topics;
        for (i, client) in self.clients.clients.iter().enumerate() {
            let at = format!("clients.clients[{i}]");
            if !numbers.insert(client.number) {
                found.push(format!("{at}: another client already has the number {}", client.number));
            }
            if matches!(client.role, Role::Transactional(_))
                && self.clients.txn_topics().iter().all(|topic| topic.partitions < 1)
            {
                found.push(format!("{at}: clients.transactions has no partitions"));
            }
            if matches!(client.role, Role::Grouped(_)) && self.clients.groups.is_none() {
                found.push(format!("{at}: clients.groups is missing"));
            }
            let missing = client.role.topics().into_iter().filter(|topic| *topic >= topics.len());
            found.extend(missing.map(|topic| format!("{at}: there is no topic {topic}")));
        }

        let mut names = BTreeSet::new();
        for topic in topics {
            let is_new = names.insert(&topic.name);
            if !is_new {
                found.push(format!("clients.topics: {} is listed twice", topic.name));
            }
        }

        let has_store = self.world.store.is_some();
        let has_url = |host: &BrokerNode| host.config.get(STORE_URL.0).is_some_and(|url| url == STORE_URL.1);
        if self.world.brokers.iter().any(|host| has_url(host) != has_store) {
            found.push(format!(
                "world.store requires {}={} on all brokers, and vice versa",
                STORE_URL.0, STORE_URL.1
            ));
        }
        if !has_store && self.liveness.as_ref().is_some_and(|phase| phase.fault.is_of_store()) {
            found.push("liveness: world.store is missing".to_owned());
        }
        if self.world.brokers.is_empty() {
            found.push("world.brokers: at least one broker is required".to_owned());
        }
        found
    }

    /// Returns the probes and fail points that faults name but this build lacks. Such a fault is never injected. The tape stays
    /// valid, because another release may have written it.
    pub fn unknown_probes(&self) -> BTreeSet<&str> {
        let of_source = self.mirror.iter().flat_map(|mirror| &mirror.faults);
        let named = self.faults.iter().chain(of_source).filter_map(|timed| match &timed.fault {
            Fault::AtProbe { probe: name, .. } | Fault::FailPoint { point: name, .. } => Some(name.as_str()),
            _ => None,
        });
        named.filter(|name| !crate::probes::exists(name)).collect()
    }

    /// The partition that a fault or its role names, if the plan lacks it. Internal topics do not belong to the plan.
    pub fn missing_partition(&self, timed: &Timed) -> Option<String> {
        let Timed { role, fault, .. } = timed;
        let log = match (role, fault) {
            (Some(faults::Role::Leader(log) | faults::Role::Follower(log)), _) => log.clone(),
            (_, Fault::Trim { topic, partition, .. } | Fault::UncleanElection { topic, partition, .. }) => {
                format!("{topic}-{partition}")
            }
            (
                _,
                Fault::Configure { topic, .. } | Fault::SwitchTier { topic, .. } | Fault::Recreate { topic },
            ) => format!("{topic}-0"),
            _ => return None,
        };
        let mut topics = self.planned_topics();
        let is_known = |(name, index): (&str, i32)| {
            name.starts_with("__") || topics.any(|topic| topic.name == name && index < topic.partitions)
        };
        if LogId::parse_dir_name(&log).is_some_and(is_known) {
            return None;
        }
        Some(log)
    }

    fn fault_contradictions(&self) -> Vec<String> {
        let mut found = vec![];
        let clients: BTreeSet<usize> = self.clients.clients.iter().map(|client| client.number).collect();
        let mut before = 0;
        for (i, timed) in self.faults.iter().enumerate() {
            let at = format!("faults[{i}]");
            let brokers = &self.world.brokers;
            match (timed.fault.broker(), timed.fault.dir()) {
                (Some(broker), _) if broker >= brokers.len() => {
                    found.push(format!("{at}: there is no broker {broker}"));
                }
                (Some(broker), Some(dir)) if dir >= brokers[broker].dir_count() => {
                    found.push(format!("{at}: the broker has no data directory {dir}"));
                }
                _ => {}
            }

            // The clients of a source are the brokers that mirror it.
            let missing =
                timed.fault.client().filter(|client| !clients.contains(client) && !self.world.is_source());
            if let Some(client) = missing {
                found.push(format!("{at}: there is no client {client}"));
            }
            if let Some(log) = self.missing_partition(timed) {
                found.push(format!("{at}: there is no partition {log}"));
            }

            let is_too_small = match timed.fault {
                Fault::Copies { count, .. } => count == 0,
                Fault::Trim { kept, .. } => kept < 0,
                _ => false,
            };
            if is_too_small {
                found.push(format!("{at}: a numeric parameter of the fault is too small"));
            }
            if timed.fault.needs_store() && self.world.store.is_none() {
                found.push(format!("{at}: world.store is missing"));
            }
            if timed.at_ms < before {
                found.push(format!("{at}: the fault is earlier than the previous fault"));
            }
            if timed.at_ms >= self.world.phases.chaos_ms {
                found.push(format!("{at}: the fault is after the end of the chaos phase"));
            }
            before = timed.at_ms;
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tape::TapeError;

    fn problems(tape: &Tape, change: impl Fn(&mut Value)) -> Vec<String> {
        let mut json = serde_json::to_value(tape).unwrap();
        change(&mut json);
        match Tape::from_json(json, "t") {
            Ok(_) => vec![],
            Err(TapeError::Invalid { what, .. }) => what,
            Err(other) => vec![other.to_string()],
        }
    }

    #[test]
    fn generated_tapes_are_valid_and_load_as_they_were_saved() {
        for seed in 0..300 {
            let json = serde_json::to_value(Tape::draw(seed)).unwrap();
            let loaded = Tape::from_json(json.clone(), &format!("of seed {seed}")).unwrap();
            assert_eq!(serde_json::to_value(loaded).unwrap(), json);
        }
    }

    #[test]
    fn unknown_fields_are_reported_with_their_paths() {
        let tape = Tape::large(1);
        assert_eq!(problems(&tape, |json| json["sede"] = 1.into()), ["unknown field sede"]);
        let nested = |json: &mut Value| {
            json["faults"][0]["dwon_ms"] = 1.into();
            json["clients"]["clients"][1]["thnik_ms"] = 1.into();
            json["world"]["brokers"][0]["disk"]["slwo"] = 1.into();
        };
        let paths = ["clients.clients[1].thnik_ms", "faults[0].dwon_ms", "world.brokers[0].disk.slwo"];
        assert_eq!(problems(&tape, nested), paths.map(|path| format!("unknown field {path}")));
    }

    #[test]
    fn the_focus_of_an_older_tape_is_ignored() {
        assert_eq!(problems(&Tape::large(1), |json| json["focus"] = "new-disk".into()), [""; 0]);
    }

    #[test]
    fn invalid_references_are_reported() {
        let mut tape = Tape::large(1);
        let fault = |at_ms, fault| Timed::new(at_ms, fault);
        tape.faults = vec![
            fault(5, Fault::Restart { broker: 7 }),
            fault(4, Fault::ClientCrash { client: 99, down_ms: 1 }),
            fault(6, Fault::DiskStall { broker: 0, dir: Some(9), for_ms: 1 }),
            fault(6, Fault::Recreate { topic: "nope".to_owned() }),
            fault(u64::MAX, Fault::LinkReset { broker: 0, client: None }),
        ];
        tape.clients.clients[1].number = 0;
        tape.clients.topics.clear();

        let problems = problems(&tape, |_| {});
        for what in [
            "faults[0]: there is no broker 7",
            "faults[1]: there is no client 99",
            "faults[1]: the fault is earlier than the previous fault",
            "faults[2]: the broker has no data directory 9",
            "faults[3]: there is no partition nope-0",
            "faults[4]: the fault is after the end of the chaos phase",
            "clients.clients[1]: another client already has the number 0",
            "clients.clients[0]: there is no topic 0",
        ] {
            assert!(problems.iter().any(|line| line == what), "{what} is not in {problems:#?}");
        }
    }
}
