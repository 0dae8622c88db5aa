//! The requests about users' credentials and clients' quotas. Nobody logs in as one of the operator's users.

use std::collections::BTreeSet;

use bytes::Bytes;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::describe_user_scram_credentials_request::UserName;
use kafka_protocol::messages::*;
use norn_core::metadata::Image;
use norn_protocol::ErrorCode::*;

use super::draw::UNKNOWN;
use super::facts::Facts;
use super::{Api, Case, Draw, Expected, Needs, Object, has_repeats, sorted, text};

const MECHANISMS: [i8; 2] = [1, 2];
const USER: &str = "user";
const CLIENT: &str = "client-id";
const IP: &str = "ip";
const ADDRESS: &str = "192.0.2.1";
const CONNECTION_RATE: &str = "connection_creation_rate";
const WHOLE_RATES: [&str; 2] = ["producer_byte_rate", "consumer_byte_rate"];
const FRACTIONAL_RATES: [&str; 2] = ["request_percentage", "controller_mutation_rate"];
/// How a filter compares names.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;

fn own_user(draw: &Draw) -> String {
    format!("{}a", draw.prefix)
}

fn key_bytes(mechanism: i8) -> usize {
    32 * mechanism as usize
}

/// The mechanisms of a user, with their iterations.
fn credentials(image: &Image, user: &str) -> Vec<(i8, i32)> {
    let own = image.users().iter().filter(|(name, ..)| *name == user);
    own.map(|(_, mechanism, credential)| (mechanism.code(), credential.iterations as i32)).collect()
}

impl Api for AlterUserScramCredentialsRequest {
    const NEEDS: Needs = Needs::Change;

    /// The request concerns one user.
    fn draw(draw: &mut Draw) -> Option<Self> {
        // A cluster creates the first user of its settings only if it never had another.
        if draw.setup.has_logins && draw.image.users().created() == 0 {
            return None;
        }
        let name = text(&draw.mostly(&[own_user(draw)], &[String::new()]));
        let mut request = Self::default();
        for _ in 0..draw.one(&[1, 1, 2]) {
            let mechanism = draw.mostly(&MECHANISMS, &[0, 3]);
            if draw.rng.chance(0.3) {
                request.deletions.push(
                    ScramCredentialDeletion::default().with_name(name.clone()).with_mechanism(mechanism),
                );
                continue;
            }
            let (salt_bytes, excess) = draw.mostly(&[(1, 0), (1_024, 0)], &[(0, 0), (1_025, 0), (1, 1)]);
            let upsertion = ScramCredentialUpsertion::default()
                .with_name(name.clone())
                .with_mechanism(mechanism)
                .with_iterations(draw.mostly(&[4_096, 16_384], &[-1, 4_095, 16_385]))
                .with_salt(Bytes::from(vec![7_u8; salt_bytes]))
                .with_salted_password(Bytes::from(vec![7_u8; key_bytes(mechanism) + excess]));
            request.upsertions.push(upsertion);
        }
        Some(request)
    }

    fn check(&self, response: &AlterUserScramCredentialsResponse, case: &mut Case) {
        let mut edits: Vec<_> =
            self.deletions.iter().map(|edit| (edit.name.as_str(), edit.mechanism)).collect();
        edits.extend(self.upsertions.iter().map(|edit| (edit.name.as_str(), edit.mechanism)));
        let (user, _) = edits[0];
        let are_acceptable = self.upsertions.iter().all(|edit| {
            (4_096..=16_384).contains(&edit.iterations)
                && (1..=1_024).contains(&edit.salt.len())
                && edit.salted_password.len() == key_bytes(edit.mechanism)
        });
        let rule = |image: &Image| {
            let exists =
                |wanted: i8| credentials(image, user).iter().any(|(mechanism, _)| *mechanism == wanted);
            Expected::valid()
                .must(user.is_empty() || !are_acceptable, UnacceptableCredential)
                .must(
                    edits.iter().any(|(_, mechanism)| !MECHANISMS.contains(mechanism)),
                    UnsupportedSaslMechanism,
                )
                .must(has_repeats(edits.iter()), DuplicateResource)
                .must(self.deletions.iter().any(|edit| !exists(edit.mechanism)), ResourceNotFound)
        };

        case.responds_to_each(response.results.iter().map(|result| result.user.as_str()), [user]);
        let Some(result) = response.results.first() else { return };
        if case.expect("the change", result.error_code, rule) {
            let object = Object::User(user.to_owned());
            for edit in &self.deletions {
                case.facts.unset(&object, &edit.mechanism.to_string());
            }
            for edit in &self.upsertions {
                case.facts.set(&object, &edit.mechanism.to_string(), edit.iterations);
            }
        }
    }
}

impl Api for DescribeUserScramCredentialsRequest {
    fn draw(draw: &mut Draw) -> Option<Self> {
        let known: Vec<&str> = draw.image.users().iter().map(|(user, ..)| user).collect();
        let users = draw.filter_of(|| UserName::default().with_name(text(draw.mostly(&known, &[UNKNOWN]))));
        Some(Self::default().with_users(draw.mostly(&[Some(users)], &[None])))
    }

    fn check(&self, response: &DescribeUserScramCredentialsResponse, case: &mut Case) {
        if !case.expect_success("the request", response.error_code) {
            return;
        }
        let named: Vec<String> = self.users.iter().flatten().map(|user| user.name.to_string()).collect();
        let found = response.results.iter().map(|result| {
            let infos = result.credential_infos.iter().map(|info| (info.mechanism, info.iterations));
            (result.user.to_string(), result.error_code, sorted(infos))
        });
        case.agree("the users, with their errors, mechanisms and iterations", sorted(found), |image| {
            let mut users: BTreeSet<String> = named.iter().cloned().collect();
            if named.is_empty() {
                users.extend(image.users().iter().map(|(user, ..)| user.to_owned()));
            }
            sorted(users.into_iter().map(|user| {
                let known = credentials(image, &user);
                if named.iter().filter(|other| **other == user).count() > 1 {
                    (user, DuplicateResource.code(), vec![])
                } else if known.is_empty() {
                    (user, ResourceNotFound.code(), known)
                } else {
                    (user, 0, known)
                }
            }))
        });
    }
}

/// Whether an entity or a filter may have these types together.
fn are_legal_types(types: &[&str]) -> bool {
    types == [IP] || (!has_repeats(types.iter()) && types.iter().all(|kind| [USER, CLIENT].contains(kind)))
}

impl Api for AlterClientQuotasRequest {
    const NEEDS: Needs = Needs::Change;

    /// The request has one entry, once or twice.
    fn draw(draw: &mut Draw) -> Option<Self> {
        let validates = draw.rng.chance(0.35);
        let part = |kind: &str, name: Option<&str>| {
            EntityData::default().with_entity_type(text(kind)).with_entity_name(name.map(text))
        };
        let name = own_user(draw);
        let own = |kind: &str| part(kind, Some(name.as_str()));
        let mut legal = vec![vec![own(USER)], vec![own(CLIENT)], vec![own(USER), part(CLIENT, None)]];
        if validates {
            legal.extend([vec![part(USER, None)], vec![part(IP, Some(ADDRESS))]]);
        }
        let illegal = [
            vec![],
            vec![own(UNKNOWN)],
            vec![own(IP)],
            vec![part(USER, Some(""))],
            vec![own(USER); 2],
            vec![own(USER), part(IP, None)],
        ];
        let entity = draw.mostly(&legal, &illegal);

        let is_address = entity.iter().any(|part| part.entity_type.as_str() == IP);
        let keys = if is_address { vec![CONNECTION_RATE] } else { [WHOLE_RATES, FRACTIONAL_RATES].concat() };
        let ops = draw.some(|| {
            if draw.rng.chance(0.25) {
                return OpData::default().with_key(text(draw.one(&keys))).with_remove(true);
            }
            let key = draw.mostly(&keys, &[UNKNOWN, CONNECTION_RATE, WHOLE_RATES[0]]);
            OpData::default()
                .with_key(text(key))
                .with_value(draw.mostly(&[1.0, 2.0, 1e6, 2.5], &[0.0, -1.0, f64::NAN]))
        });
        let entry = EntryData::default().with_entity(entity).with_ops(ops);
        Some(Self::default().with_entries(vec![entry; draw.mostly(&[1], &[2])]).with_validate_only(validates))
    }

    fn check(&self, response: &AlterClientQuotasResponse, case: &mut Case) {
        case.equal("the number of results", response.entries.len(), self.entries.len());
        let entry = &self.entries[0];
        let is_invalid = self.entries.len() > 1 || !is_legal_entry(entry);
        for result in &response.entries {
            let rule = |_: &Image| Expected::valid().must_fail(is_invalid);
            if !case.expect("the entry", result.error_code, rule) || self.validate_only {
                continue;
            }
            let object = Object::entity(
                entry.entity.iter().map(|part| (part.entity_type.as_str(), part.entity_name.as_deref())),
            );
            for op in &entry.ops {
                if op.remove {
                    case.facts.unset(&object, &op.key);
                } else {
                    case.facts.set(&object, &op.key, op.value);
                }
            }
        }
    }
}

fn is_legal_entry(entry: &EntryData) -> bool {
    let types: Vec<&str> = entry.entity.iter().map(|part| part.entity_type.as_str()).collect();
    let is_address = types.contains(&IP);
    let mut names = entry.entity.iter().filter_map(|part| part.entity_name.as_deref());
    let has_legal_names = names.all(|name| if is_address { name == ADDRESS } else { !name.is_empty() });
    let has_legal_rates = entry.ops.iter().filter(|op| !op.remove).all(|op| {
        let key = op.key.as_str();
        let fits_entity = key != UNKNOWN && is_address == (key == CONNECTION_RATE);
        fits_entity && op.value > 0.0 && (op.value.fract() == 0.0 || FRACTIONAL_RATES.contains(&key))
    });
    let has_repeated_key = has_repeats(entry.ops.iter().map(|op| op.key.as_str()));
    !types.is_empty() && are_legal_types(&types) && has_legal_names && has_legal_rates && !has_repeated_key
}

impl Api for DescribeClientQuotasRequest {
    fn draw(draw: &mut Draw) -> Option<Self> {
        let legal = [vec![], vec![USER], vec![CLIENT], vec![USER, CLIENT]];
        let mut request = Self::default().with_strict(draw.flag());
        for kind in draw.mostly(&legal, &[vec![IP], vec![IP, USER], vec![USER, USER], vec![UNKNOWN]]) {
            let how = draw.mostly(&[EXACT, DEFAULT, ANY], &[3]);
            let has_name = (how == EXACT) != draw.is_odd();
            let name = has_name.then(|| text(&own_user(draw)));
            request.components.push(
                ComponentData::default().with_entity_type(text(kind)).with_match_type(how).with_match(name),
            );
        }
        Some(request)
    }

    fn check(&self, response: &DescribeClientQuotasResponse, case: &mut Case) {
        let types: Vec<&str> = self.components.iter().map(|part| part.entity_type.as_str()).collect();
        let is_legal = |part: &ComponentData| {
            part.match_type <= ANY && (part.match_type == EXACT) == part._match.is_some()
        };
        let is_valid = are_legal_types(&types) && self.components.iter().all(is_legal);
        if !case.expect("the filter", response.error_code, |_| Expected::valid().must_fail(!is_valid)) {
            return;
        }

        let mut found = Facts::default();
        for entry in response.entries.iter().flatten() {
            let object = Object::entity(
                entry.entity.iter().map(|part| (part.entity_type.as_str(), part.entity_name.as_deref())),
            );
            for rate in &entry.values {
                found.set(&object, &rate.key, rate.value);
            }
        }
        case.agree("the quotas", found, |image| {
            let mut known = Facts::default();
            for (entity, rates) in image.quotas().iter() {
                let has = |wanted: &ComponentData| {
                    let part = entity.parts().find(|(kind, _)| *kind == wanted.entity_type.as_str());
                    part.is_some_and(|(_, name)| wanted.match_type == ANY || name == wanted._match.as_deref())
                };
                if self.components.iter().all(has) && (!self.strict || entity.parts().count() == types.len())
                {
                    for (kind, rate) in rates.iter() {
                        known.set(&Object::entity(entity.parts()), kind.key(), rate.get());
                    }
                }
            }
            known
        });
    }
}
