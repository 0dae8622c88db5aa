use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::metadata::ConfigMap;

const SECOND: Duration = Duration::from_secs(1);

fn payer(user: &str, client_id: &str) -> Payer {
    Payer { user: user.to_owned(), client_id: client_id.to_owned() }
}

fn name(name: &str) -> Name {
    Name::of(Some(name))
}

fn quotas(kind: QuotaKind, entities: impl IntoIterator<Item = (Entity, f64)>) -> Quotas {
    let mut quotas = Quotas::default();
    for (entity, value) in entities {
        let mut rates = Rates::default();
        rates.set(kind, Rate::new(value));
        quotas.set(&entity, rates);
    }
    quotas
}

fn windows() -> Windows {
    Windows::of(&ConfigMap::new())
}

/// The limit of a client under a default for all client ids.
fn limit(kind: QuotaKind, value: f64, client_id: &str) -> Limit {
    quotas(kind, [(Entity::Client(Name::Default), value)]).limit(kind, &payer("u", client_id)).unwrap()
}

/// Kafka's order for the user `u` with the client id `c`. Each entity comes with whether other users, and other client ids, share it.
fn precedence() -> [(Entity, bool, bool); 8] {
    [
        (Entity::UserClient(name("u"), name("c")), false, false),
        (Entity::UserClient(name("u"), Name::Default), false, false),
        (Entity::User(name("u")), false, true),
        (Entity::UserClient(Name::Default, name("c")), false, false),
        (Entity::UserClient(Name::Default, Name::Default), false, false),
        (Entity::User(Name::Default), false, true),
        (Entity::Client(name("c")), true, false),
        (Entity::Client(Name::Default), true, false),
    ]
}

#[test]
fn the_most_specific_entity_with_a_quota_of_the_kind_decides() {
    for present in 0..256_u32 {
        let entities = precedence().into_iter().zip(0_u32..).filter(|(_, place)| (present >> place) & 1 == 1);
        let table =
            quotas(QuotaKind::Produce, entities.map(|((entity, ..), place)| (entity, f64::from(place + 1))));
        let found = table.limit(QuotaKind::Produce, &payer("u", "c")).map(|limit| limit.rate.get());
        assert_eq!(found, (present > 0).then(|| f64::from(present.trailing_zeros() + 1)), "{present:08b}");
        assert_eq!(table.limit(QuotaKind::Fetch, &payer("u", "c")), None);
    }
}

#[test]
fn clients_share_a_quota_unless_they_differ_in_a_type_of_its_entity() {
    for (entity, by_users, by_clients) in precedence() {
        let table = quotas(QuotaKind::Fetch, [(entity.clone(), 1.0)]);
        let of = |user, client_id| table.limit(QuotaKind::Fetch, &payer(user, client_id));
        assert_eq!(
            (of("u", "c") == of("v", "c"), of("u", "c") == of("u", "")),
            (by_users, by_clients),
            "{entity}"
        );
    }
}

#[test]
fn an_address_has_one_name() {
    let change = QuotaChange::parse([("ip", Some("0:0:0:0:0:ffff:a00:1"))], []).unwrap();
    let table = quotas(QuotaKind::Connection, [(change.entity, 1.0), (Entity::Ip(Name::Default), 2.0)]);
    let rate = |address: &str| table.connection_limit(address.parse().unwrap()).unwrap().rate.get();
    assert_eq!([rate("10.0.0.1"), rate("::ffff:10.0.0.1"), rate("10.0.0.2")], [1.0, 1.0, 2.0]);
    assert_eq!(table.matching(&[("ip", 0, Some("::ffff:10.0.0.1"))], true).len(), 1);
}

#[test]
fn a_filter_selects_by_type_and_name() {
    let table = quotas(
        QuotaKind::Produce,
        precedence().into_iter().zip(1..).map(|(level, at)| (level.0, f64::from(at))),
    );
    let found = |filter: &[(&str, i8, Option<&str>)], strict| {
        let rates = table.matching(filter, strict).into_iter().flat_map(|(_, rates)| rates.iter());
        let mut places: Vec<u8> = rates.map(|(_, rate)| rate.get() as u8).collect();
        places.sort_unstable();
        places
    };
    assert_eq!(found(&[], false).len(), 8);
    assert!(found(&[], true).is_empty());
    assert_eq!(found(&[("user", 0, Some("u"))], false), [1, 2, 3]);
    assert_eq!(found(&[("user", 0, Some("u"))], true), [3]);
    assert_eq!(found(&[("user", 1, None)], false), [4, 5, 6]);
    assert_eq!(found(&[("client-id", 2, None)], true), [7, 8]);
    assert_eq!(found(&[("client-id", 1, None), ("user", 2, None)], true), [2, 5]);
    assert!(found(&[("ip", 2, None)], false).is_empty());
}

#[test]
fn invalid_entries_get_kafkas_errors() {
    let error = |entity: &[(&str, Option<&str>)], ops: &[(&str, Option<f64>)]| {
        QuotaChange::parse(entity.iter().copied(), ops.iter().copied()).unwrap_err().to_string()
    };
    let user = ("user", Some("u"));
    let ip = ("ip", None);
    let bytes = "producer_byte_rate";
    assert_eq!(error(&[], &[]), "Invalid empty client quota entity");
    assert_eq!(error(&[("group", None)], &[]), "Unhandled client quota entity type: group");
    assert_eq!(error(&[("client-id", Some(""))], &[]), "Empty client-id not supported");
    assert!(error(&[user, user], &[]).contains("more than once"));
    assert!(error(&[("user", Some(&"u".repeat(1025)))], &[]).contains("longer than 1024 bytes"));
    assert!(error(&[user, ip], &[]).contains("should not be combined"));
    assert!(error(&[("ip", Some("localhost"))], &[]).starts_with("localhost is not a valid IP address"));
    assert_eq!(error(&[ip], &[(bytes, Some(1.0))]), "Invalid configuration key producer_byte_rate");
    assert!(
        error(&[user], &[("connection_creation_rate", Some(1.0))]).starts_with("Invalid configuration key")
    );
    assert_eq!(
        error(&[user], &[(bytes, Some(1.0)), (bytes, None)]),
        "Duplicate quota key producer_byte_rate"
    );
    for (value, text) in
        [(0.0, "greater"), (-1.0, "greater"), (f64::NAN, "greater"), (1.5, "fraction"), (1e19, "large")]
    {
        assert!(error(&[user], &[(bytes, Some(value))]).contains(text), "{value}");
    }
    assert!(error(&[user], &[("request_percentage", Some(f64::INFINITY))]).contains("too large"));
    let valid = QuotaChange::parse([user], [("request_percentage", Some(0.5)), ("unknown", None)]).unwrap();
    assert_eq!(valid.edits, [(QuotaKind::Request, Rate::new(0.5))]);
}

#[test]
fn an_idle_client_saves_the_tokens_of_all_windows_and_no_more() {
    let mut buckets = Buckets::new(windows());
    let limit = limit(QuotaKind::Produce, 1000.0, "c");
    assert_eq!(buckets.charge(&limit, "u", 1500.0, Duration::ZERO).delay(), SECOND);
    assert_eq!(buckets.charge(&limit, "u", 11_000.0, 100 * SECOND).delay(), Duration::ZERO);
    assert_eq!(buckets.charge(&limit, "u", 2000.0, 100 * SECOND).delay(), 2 * SECOND);
}

#[test]
fn producers_that_leave_bequeath_the_debt_of_the_windows_and_no_more() {
    let mut buckets = Buckets::new(windows());
    let limit = limit(QuotaKind::Produce, 1000.0, "c");
    for _ in 0..100 {
        let job = buckets.take_turn(&limit, "u", 45_500.0, Duration::ZERO);
        assert!(job.pause >= 45 * SECOND);
        buckets.end_turn(&job, Duration::ZERO);
    }
    assert_eq!(buckets.balance(&limit, "u", Duration::ZERO).delay(), 11 * SECOND);
    assert_eq!(buckets.take_turn(&limit, "u", 1000.0, 12 * SECOND).pause, Duration::ZERO);
}

#[test]
fn a_request_behind_large_ones_waits_for_its_own_share() {
    let mut buckets = Buckets::new(windows());
    let limit = limit(QuotaKind::Produce, 1000.0, "c");
    let mut pause = |tokens| buckets.take_turn(&limit, "u", tokens, Duration::ZERO).pause.as_secs();
    assert_eq!([45_500.0, 45_000.0, 45_000.0].map(&mut pause), [45, 90, 135]);
    assert_eq!([2000.0, 2.0].map(&mut pause), [8, 1]);
}

#[test]
fn many_client_ids_fill_a_bounded_table_and_then_share_by_user() {
    let mut buckets = Buckets::bounded(windows(), 10);
    let mut charge = |user: &str, client: usize, now| {
        let delay = buckets
            .charge(&limit(QuotaKind::Produce, 1000.0, &client.to_string()), user, 1500.0, now)
            .delay();
        (delay, buckets.count())
    };
    for client in 0..10 {
        assert_eq!(charge("flood", client, Duration::ZERO).0, SECOND);
    }
    assert_eq!(charge("flood", 10, Duration::ZERO), (SECOND, 11));
    assert_eq!(charge("flood", 11, Duration::ZERO), (SECOND * 5 / 2, 11));
    assert_eq!(charge("other", 12, Duration::ZERO), (SECOND, 12));
    for user in 0..100 {
        assert!(charge(&user.to_string(), 13, Duration::ZERO).1 <= 21);
    }
    assert_eq!(charge("flood", 14, 3600 * SECOND), (SECOND, 1));
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    /// Each connection sends as soon as it may, and a little later for the network.
    #[test]
    fn connections_that_wait_get_the_rate_together_and_each_makes_progress(
        rate in 1_000..10_000_000_u32,
        shares in prop::collection::vec((0.02..1.0_f64, 1..20_u64), 1..8),
    ) {
        let rate = f64::from(rate);
        let end = 60 * SECOND;
        let mut buckets = Buckets::new(windows());
        let limit = limit(QuotaKind::Produce, rate, "c");
        let mut next = vec![Duration::ZERO; shares.len()];
        let mut requests = vec![0; shares.len()];
        let in_flight = shares.iter().map(|(share, _)| share).sum::<f64>();
        let mut sent = 0.0;
        while let Some(at) = (0..next.len()).min_by_key(|at| next[*at]).filter(|at| next[*at] < end) {
            let now = next[at];
            let (share, latency_ms) = shares[at];
            next[at] += buckets.charge(&limit, "u", share * rate, now).delay() + Duration::from_millis(latency_ms);
            sent += share;
            requests[at] += 1;
            prop_assert!(sent <= now.as_secs_f64() + 0.51 + in_flight, "{} s of tokens at {:?}", sent, now);
        }
        prop_assert!(sent >= 59.0, "{} s of tokens", sent);
        prop_assert!(requests.iter().all(|count| *count >= 5), "{:?}", requests);
    }

    /// Requests take up to a minute of the rate, far more than a bucket saves.
    #[test]
    fn producers_that_stay_get_the_rate_together_whatever_their_requests(
        sizes in prop::collection::vec(prop_oneof![0.01..1.0_f64, 1.0..60.0_f64], 1..8),
    ) {
        let mut buckets = Buckets::new(windows());
        let limit = limit(QuotaKind::Produce, 1000.0, "c");
        let mut next = vec![Duration::ZERO; sizes.len()];
        let end = 3000 * SECOND;
        let mut turns: Vec<_> = sizes.iter().map(|_| None).collect();
        let mut sent = 0.0;
        while let Some(at) = (0..next.len()).min_by_key(|at| next[*at]).filter(|at| next[*at] < end) {
            let now = next[at];
            if let Some(turn) = &turns[at] {
                buckets.end_turn(turn, now);
            }
            let turn = buckets.take_turn(&limit, "u", sizes[at] * 1000.0, now);
            next[at] += turn.pause + Duration::from_millis(1);
            turns[at] = Some(turn);
            sent += sizes[at];
        }
        let longest_pause = sizes.iter().copied().fold(1.0, f64::max) * sizes.len() as f64;
        prop_assert!((2990.0..3010.0 + 2.0 * longest_pause).contains(&sent), "{} s of tokens", sent);
    }

    #[test]
    fn any_rate_gives_a_bounded_delay_and_a_share(
        kind in prop::sample::select(QuotaKind::ALL.to_vec()),
        bits in prop_oneof![1..100_u64, 1..=f64::MAX.to_bits()],
        charges in prop::collection::vec((0..u32::MAX, 0..100_000_u64), 1..20),
    ) {
        let mut buckets = Buckets::new(windows());
        let limit = limit(kind, f64::from_bits(bits), "c");
        for (tokens, now_ms) in charges {
            let balance = buckets.charge(&limit, "u", f64::from(tokens), Duration::from_millis(now_ms));
            prop_assert!(balance.delay() <= 3600 * SECOND && balance.share() > 0);
        }
        prop_assert_eq!(buckets.balance(&limit, "u", 4000 * SECOND).delay(), Duration::ZERO);
    }
}
