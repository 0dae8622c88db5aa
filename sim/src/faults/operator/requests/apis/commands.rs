//! The commands of Norn's private API. Other operator actions send the commands that change nodes, mirrors and the store, so the
//! commands here are read-only or must be rejected.

use norn_core::metadata::{Image, MirrorOptions};
use norn_core::nodes::{NodeState, NodesResponse};
use norn_protocol::types::NodeId;
use serde_json::{Value, json};
use uuid::Uuid;

use super::draw::{UNKNOWN, UNKNOWN_NODE};
use super::nodes::indispensable;
use super::{Case, DESCRIPTION, Draw, Expected, sorted};

/// The commands to choose from. A command that is listed several times is more likely.
const DRAWN: &str = "list list list list plan_balance add remove remove remove cancel_removal check_acl \
    mirror_create mirror_status mirror_promote mirror_delete mirror_accept mirror_recopy \
    tier_folders tier_describe tier_claims tier_status tier_verify tier_restore \
    tier_inspect tier_waiting tier_verify_partitions tier_restore_topic";

pub struct Command {
    pub name: &'static str,
    pub body: Value,
    outcome: Outcome,
}

#[derive(Clone, Copy)]
enum Outcome {
    Accepted,
    Refused,
    /// The outcome depends on the object store, so only the response time is checked.
    Any,
}

pub fn draw(draw: &Draw) -> Command {
    let name = draw.one(&DRAWN.split(' ').collect::<Vec<_>>());
    let (mut body, mut outcome) = arguments(name, draw);
    body["command"] = json!(name);
    if draw.rng.chance(0.05) {
        body[UNKNOWN] = json!(true);
        outcome = Outcome::Refused;
    }
    Command { name, body, outcome }
}

fn arguments(name: &str, draw: &Draw) -> (Value, Outcome) {
    let nobody = [-1, UNKNOWN_NODE];
    let source = json!({ "cluster": draw.image.cluster_id(), "topic_id": Uuid::from_u128(77) });
    let restore =
        json!({ "source": source, "name": UNKNOWN, "configs": {}, "takes_over": false, "is_dry_run": true });
    match name {
        "list" => (json!({}), Outcome::Accepted),
        "plan_balance" => (json!({}), Outcome::Accepted),
        "add" | "cancel_removal" => (json!({ "node": draw.one(&nobody) }), Outcome::Refused),
        "remove" => (json!({ "node": draw.mostly(&indispensable(draw), &nobody) }), Outcome::Refused),
        "check_acl" => {
            let (principal, outcome) =
                draw.one(&[("User:nobody", Outcome::Accepted), ("nobody", Outcome::Refused)]);
            let question = json!({
                "principal": principal,
                "host": "192.0.2.1",
                "operation": "Read",
                "resource_type": "Topic",
                "name": draw.live_topic(),
            });
            (question, outcome)
        }
        "mirror_create" => {
            let options = MirrorOptions { topics: "(".to_owned(), ..MirrorOptions::default() };
            (
                json!({ "name": draw.one(&[UNKNOWN, ""]), "options": options, "dry_run": draw.flag() }),
                Outcome::Refused,
            )
        }
        "mirror_status" => {
            draw.one(&[(json!({}), Outcome::Accepted), (json!({ "name": UNKNOWN }), Outcome::Refused)])
        }
        "mirror_promote" | "mirror_delete" => {
            (json!({ "name": UNKNOWN, "force": draw.flag() }), Outcome::Refused)
        }
        "mirror_accept" => (json!({ "name": UNKNOWN, "differences": [] }), Outcome::Refused),
        "mirror_recopy" => (json!({ "name": UNKNOWN, "topics": [draw.live_topic()] }), Outcome::Refused),
        "tier_folders" | "tier_claims" => (json!({ "cluster": draw.image.cluster_id() }), Outcome::Any),
        "tier_status" | "tier_waiting" => (json!({ "is_led": draw.flag() }), Outcome::Any),
        "tier_describe" | "tier_inspect" => {
            (json!({ "source": source, "is_brief": draw.flag() }), Outcome::Any)
        }
        "tier_verify" => {
            (json!({ "source": source, "partition": draw.one(&[-1, 0]), "from": 0 }), Outcome::Any)
        }
        "tier_verify_partitions" => (json!({ "source": source, "partitions": [[0, 0]] }), Outcome::Any),
        "tier_restore" => (restore, Outcome::Refused),
        "tier_restore_topic" => (
            json!({ "restore": restore, "with_deleted": draw.flag(), "with_groups": false }),
            Outcome::Refused,
        ),
        _ => unreachable!("{name} has no arguments"),
    }
}

impl Command {
    pub fn check(&self, response: &Value, case: &mut Case) {
        let code = response["error_code"].as_i64().unwrap_or_default() as i16;
        let is_accepted = case.expect("the command", code, |_| match self.outcome {
            Outcome::Accepted => Expected::valid(),
            Outcome::Refused => Expected::valid().must_fail(true),
            Outcome::Any => Expected::valid().may_fail(true),
        });
        if is_accepted && self.name == "list" {
            match serde_json::from_value(response.clone()) {
                Ok(listed) => check_nodes(listed, case),
                Err(error) => case.report(DESCRIPTION, format!("cannot decode {response}: {error}")),
            }
        }
    }
}

#[derive(Debug, PartialEq)]
struct NodeRow {
    id: NodeId,
    is_fenced: bool,
    is_leaving: bool,
    is_drained: bool,
    replicas: usize,
    leaders: usize,
}

fn node_rows(image: &Image) -> Vec<NodeRow> {
    let partitions: Vec<_> =
        image.topics().flat_map(|topic| topic.partitions()).map(|(_, partition)| partition).collect();
    let rows = image.registrations().map(|broker| NodeRow {
        id: broker.node,
        is_fenced: broker.fenced,
        is_leaving: image.is_leaving(broker.node),
        is_drained: image.is_drained(broker.node),
        replicas: partitions.iter().filter(|partition| partition.replicas.contains(&broker.node)).count(),
        leaders: partitions.iter().filter(|partition| partition.leader == Some(broker.node)).count(),
    });
    rows.collect()
}

fn check_nodes(listed: NodesResponse, case: &mut Case) {
    let registered = listed.nodes.iter().filter(|node| node.state != NodeState::Unregistered);
    let found = registered.map(|node| NodeRow {
        id: node.id,
        is_fenced: node.state == NodeState::Fenced,
        is_leaving: node.departure.is_some(),
        is_drained: node.drained,
        replicas: node.replicas,
        leaders: node.leaders,
    });
    case.agree("the nodes", found.collect::<Vec<_>>(), node_rows);

    let voters = listed.nodes.iter().filter(|node| node.voter).map(|node| node.id.0 as u64);
    let known: Vec<_> =
        case.seen.members.iter().map(|members| sorted(members.voting_nodes().into_iter())).collect();
    case.among("the voters", sorted(voters), &known);

    let moves =
        listed.moves.into_iter().map(|moving| (moving.topic, moving.partition, [moving.from, moving.to]));
    case.agree("the reassignments, with their original and target replicas", sorted(moves), |image| {
        sorted(image.reassignments().map(|(topic, index, partition)| {
            (topic.name.to_string(), index, [partition.original().to_vec(), partition.target().to_vec()])
        }))
    });
}

#[cfg(test)]
mod tests {
    use norn_core::{acl, mirror, nodes, tier};
    use serde::de::DeserializeOwned;

    use super::*;

    /// The reasons why the operator does not draw a command.
    const NOT_DRAWN: [(&str, &str); 4] = [
        ("it has no arguments, and the act `balance` sends it", "balance cancel_balance"),
        ("the act `drain` sends it", "drain undrain"),
        (
            "it changes the store or the clients' groups, and has no dry run",
            "tier_purge tier_reclaim tier_restore_groups",
        ),
        ("it makes only the checks of a purge, which wait for the owner of the store", "tier_check_purge"),
    ];

    /// The names of an enum's commands, which serde lists when it meets an unknown one.
    fn names<T: DeserializeOwned>() -> Vec<String> {
        let Err(error) = serde_json::from_value::<T>(json!({ "command": "?" })) else {
            panic!("? is a command")
        };
        let names: Vec<_> = error.to_string().split('`').skip(3).step_by(2).map(str::to_owned).collect();
        assert!(!names.is_empty(), "{error}");
        names
    }

    #[test]
    fn each_served_command_is_either_drawn_or_listed_with_a_reason() {
        let served = [
            names::<nodes::Command>(),
            names::<acl::Command>(),
            names::<mirror::api::Command>(),
            names::<tier::api::Command>(),
        ];
        for name in served.concat() {
            let has_it = |names: &str| names.split(' ').any(|other| other == name);
            let reason = NOT_DRAWN.iter().find(|(_, names)| has_it(names)).map(|(reason, _)| reason);
            assert_eq!(has_it(DRAWN), reason.is_none(), "{name}, with the reason {reason:?}");
        }
    }
}
