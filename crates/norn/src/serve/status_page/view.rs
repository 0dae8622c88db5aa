//! Selects and orders the rows that a request asks for, and fills the template with them. Pure.

use std::{cmp::Reverse, collections::BTreeMap};

use axum::http::uri::Authority;
use minijinja::{Environment, Error, Value, context, value::Serde};
use norn_broker::{GroupLags, LoadSnapshot};
use norn_node::metrics::ClusterSnapshot;
use serde::Serialize;

use super::reading::{Figures, Reading};
use crate::client::host_port;
use crate::columns::count;
use crate::output;

/// The maximum number of rows in the topic table and in the lag table. Filtering and sorting give access to the other rows.
const ROWS_MAX: usize = 100;
/// The longest filter. No name in the metrics is longer.
const FILTER_CHARS_MAX: usize = 249;
/// The template's name, whose extension turns on the escaping of all values.
const TEMPLATE: &str = "status.html";

/// The values of `sort` beside `name`, in the order of the table's figures.
const COLUMNS: [&str; 4] = ["records", "in", "out", "size"];

/// The filter and sort order that a request selects.
pub struct Selection {
    filter: String,
    sort: String,
    /// The address by which the browser reaches this node.
    authority: Option<Authority>,
}

impl Selection {
    /// Parses a query. Ignores unknown parameters, which proxies and chat programs add to links.
    pub fn parse(query: &str, host: &str) -> Result<Selection, String> {
        let parameter = |name: &str| {
            form_urlencoded::parse(query.as_bytes()).find(|(key, _)| *key == name).map(|(_, value)| value)
        };
        let filter = parameter("filter").unwrap_or_default().trim().to_owned();
        let sort = parameter("sort").as_deref().unwrap_or("size").to_owned();
        if filter.chars().count() > FILTER_CHARS_MAX {
            return Err(format!("filter may have at most {FILTER_CHARS_MAX} characters"));
        }
        if sort != "name" && !COLUMNS.contains(&sort.as_str()) {
            return Err(format!("sort must be one of name, {}", COLUMNS.join(", ")));
        }
        Ok(Selection { filter, sort, authority: host.parse().ok() })
    }

    fn matches(&self, name: &str) -> bool {
        self.filter.is_empty() || name.to_lowercase().contains(&self.filter.to_lowercase())
    }

    /// Returns a link to another node's status page. Nodes do not know each other's `http.port`, so this assumes that all use the
    /// same port. That is likely only if they are on different hosts, with no proxy or tunnel in between.
    fn link(&self, own_host: &str, host: &str) -> Option<String> {
        let authority = self.authority.as_ref()?;
        let is_direct = authority.host().trim_matches(['[', ']']).eq_ignore_ascii_case(own_host);
        if !is_direct || host == own_host {
            return None;
        }
        let port = authority.port_u16()?;
        Some(format!("//{}/", host_port(host, port.into())))
    }
}

pub struct Templates(Environment<'static>);

impl Templates {
    pub fn new() -> Templates {
        let mut environment = Environment::new();
        environment.add_filter("number", number);
        environment.add_filter("bytes", bytes);
        environment.add_filter("parameter", |text: String| {
            form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>()
        });
        environment.add_template(TEMPLATE, include_str!("status.html")).expect("the template is valid");
        Templates(environment)
    }

    pub fn starting(&self, step: &str) -> Result<String, Error> {
        self.0.get_template(TEMPLATE)?.render(context!(state => "starting", step => step.to_owned()))
    }

    pub fn running(
        &self,
        reading: &Reading,
        is_stopping: bool,
        selection: &Selection,
    ) -> Result<String, Error> {
        let snapshot = &reading.snapshot;
        let no_load = LoadSnapshot::default();
        let load = snapshot.load.as_ref().unwrap_or(&no_load);

        let mut problems: Vec<String> = snapshot.issues.iter().map(|issue| issue.text.clone()).collect();
        // `/healthz` accepts a replica that is catching up, but the page must not look healthy meanwhile.
        if snapshot.under_replicated > 0 {
            let partitions = count(snapshot.under_replicated as usize, "partition");
            problems.push(format!("this node leads {partitions} with a replica that is not in sync"));
        }
        let state = match (is_stopping, problems.is_empty()) {
            (true, _) => "stopping",
            (false, true) => "healthy",
            (false, false) => "unhealthy",
        };
        self.0.get_template(TEMPLATE)?.render(context! {
            state => state,
            problems => value(problems),
            cluster => value(&snapshot.cluster),
            connections => snapshot.connections,
            interval => reading.interval.as_secs_f64(),
            nodes => nodes(&snapshot.cluster, selection),
            topics => topics(reading, selection),
            groups => groups_by_state(load),
            lags => lags(&load.lags, selection),
            search => selection.filter.clone(),
            sort => selection.sort.clone(),
        })
    }
}

fn value(data: impl Serialize) -> Value {
    Serde(data).into()
}

fn nodes(cluster: &ClusterSnapshot, selection: &Selection) -> Vec<Value> {
    let own = cluster.nodes.iter().find(|node| node.id == cluster.node);
    let rows = cluster.nodes.iter().map(|node| {
        let link = own.and_then(|own| selection.link(&own.host, &node.host));
        context!(id => node.id, link => link, info => value(node))
    });
    rows.collect()
}

fn topics(reading: &Reading, selection: &Selection) -> Value {
    let all = || reading.topics.values().chain([&reading.other_topics]);
    let total: [f64; COLUMNS.len()] =
        std::array::from_fn(|column| all().filter_map(|figures| figures[column]).sum());
    let has_other = reading.other_topics.iter().flatten().any(|figure| *figure > 0.0);
    let other = has_other.then_some(reading.other_topics);

    let mut rows: Vec<(&str, Figures)> =
        reading.topics.iter().map(|(name, figures)| (&**name, *figures)).collect();
    rows.retain(|(name, _)| selection.matches(name));
    if let Some(column) = COLUMNS.iter().position(|column| *column == selection.sort) {
        rows.sort_by(|a, b| b.1[column].unwrap_or(-1.0).total_cmp(&a.1[column].unwrap_or(-1.0)));
    }
    let matching = rows.len();
    rows.truncate(ROWS_MAX);
    context!(rows => value(rows), matching => matching, other => value(other), total => value(total))
}

fn groups_by_state(load: &LoadSnapshot) -> Value {
    let mut by_state: BTreeMap<&str, i64> = BTreeMap::new();
    for (&(_, state), &groups) in &load.groups {
        if groups > 0 {
            *by_state.entry(state).or_default() += groups;
        }
    }
    value(by_state)
}

fn lags(lags: &GroupLags, selection: &Selection) -> Value {
    let named = lags.records.named.iter();
    let mut rows: Vec<(&str, &str, u64)> =
        named.map(|([group, topic], records)| (group.as_str(), topic.as_str(), *records)).collect();
    rows.retain(|(group, topic, _)| selection.matches(group) || selection.matches(topic));
    // The sort is stable, so equal lags stay in the order of their names.
    rows.sort_by_key(|(_, _, records)| Reverse(*records));
    let matching = rows.len();
    rows.truncate(ROWS_MAX);
    context!(rows => value(rows), matching => matching, other => lags.records.rest, is_partial => lags.is_partial)
}

/// Formats a figure with commas between thousands. A low rate keeps one decimal, so that it does not look like zero.
fn number(figure: f64) -> String {
    if figure < 10.0 && figure.fract() != 0.0 {
        return format!("{:.1}", figure.max(0.1));
    }
    let mut digits = (figure.round() as u64).to_string();
    for at in (1..digits.len().saturating_sub(2)).rev().step_by(3) {
        digits.insert(at, ',');
    }
    digits
}

fn bytes(figure: f64) -> String {
    let mut text = output::size(figure.ceil() as u64);
    text.insert(text.find(char::is_alphabetic).unwrap_or_default(), ' ');
    text
}
