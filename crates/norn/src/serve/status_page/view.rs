//! Fills the templates with a node's snapshot and a scan of the cluster. Pure.

use minijinja::{Environment, Error, Value, context, value::Serde};
use norn_broker::NodeSnapshot;
use norn_node::metrics::ClusterSnapshot;
use serde::Serialize;

use super::scan::Scan;
use super::selection::{Selection, Subject};
use super::tables;
use crate::columns::count;
use crate::output;

/// The template's name, whose extension turns on the escaping of all values.
const TEMPLATE: &str = "status.html";
/// The most characters of a name that the page shows. Clients choose ids of up to 32,767 bytes.
const NAME_CHARS_MAX: usize = 249;
/// The most lines in the lists of problems and of missing figures.
const LINES_MAX: usize = 20;

pub struct Templates(Environment<'static>);

impl Templates {
    pub fn new() -> Templates {
        let mut environment = Environment::new();
        environment.add_filter("number", number);
        environment.add_filter("bytes", bytes);
        environment.add_filter("clipped", clipped);
        environment.add_filter("parameter", |text: String| {
            form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>()
        });
        environment.add_template(TEMPLATE, include_str!("status.html")).expect("the template is valid");
        Templates(environment)
    }

    pub fn starting(&self, step: &str) -> Result<String, Error> {
        self.0.get_template(TEMPLATE)?.render(context!(state => "starting", step => step.to_owned()))
    }

    /// Renders the page of a running node. `scan` is `None` while the first scan runs.
    pub fn running(
        &self,
        snapshot: &NodeSnapshot,
        scan: Option<&Scan>,
        is_stopping: bool,
        selection: &Selection,
        now_ms: i64,
    ) -> Result<String, Error> {
        let problems = problems(snapshot, scan);
        let state = match (is_stopping, problems.is_empty()) {
            (true, _) => "stopping",
            (false, true) => "healthy",
            (false, false) => "unhealthy",
        };
        let (kind, name, view) = match &selection.subject {
            Subject::Cluster => ("cluster", "", scan.map(|scan| tables::cluster(scan, selection))),
            Subject::Topic(name) => {
                ("topic", name.as_str(), scan.and_then(|scan| tables::topic(scan, name, selection)))
            }
            Subject::Group(name) => {
                ("group", name.as_str(), scan.and_then(|scan| tables::group(scan, name, selection)))
            }
        };
        let gaps: Vec<String> =
            scan.iter().flat_map(|scan| &scan.gaps).map(|gap| clipped(gap.clone())).collect();
        self.0.get_template(TEMPLATE)?.render(context! {
            state => state,
            problems => value(first_lines(problems)),
            gaps => value(first_lines(gaps)),
            cluster => value(&snapshot.cluster),
            connections => snapshot.connections,
            nodes => nodes(&snapshot.cluster, selection),
            scan_age => value(scan.map(|scan| now_ms.saturating_sub(scan.began_ms).max(0) / 1000)),
            subject => kind,
            name => name.to_owned(),
            view => value(view),
            search => selection.filter.clone(),
            sort => selection.sort.clone(),
        })
    }
}

fn value(data: impl Serialize) -> Value {
    Serde(data).into()
}

fn problems(snapshot: &NodeSnapshot, scan: Option<&Scan>) -> Vec<String> {
    let mut problems: Vec<String> = snapshot.issues.iter().map(|issue| issue.text.clone()).collect();
    let Some(scan) = scan else { return problems };
    // `/healthz` accepts a replica that is catching up, but the page must not look healthy meanwhile.
    let under_replicated: usize = scan.topic_rows.iter().map(|topic| topic.under_replicated).sum();
    if under_replicated > 0 {
        problems.push(format!(
            "the cluster has {} with a replica that is not in sync",
            count(under_replicated, "partition")
        ));
    }
    problems.extend(scan.issues.iter().cloned());
    problems
}

fn first_lines(mut lines: Vec<String>) -> Vec<String> {
    if lines.len() > LINES_MAX {
        let omitted = lines.split_off(LINES_MAX).len();
        lines.push(format!("and {omitted} more"));
    }
    lines
}

fn nodes(cluster: &ClusterSnapshot, selection: &Selection) -> Vec<Value> {
    let own = cluster.nodes.iter().find(|node| node.id == cluster.node);
    let rows = cluster.nodes.iter().map(|node| {
        let link = own.and_then(|own| selection.link_to_node(&own.host, &node.host));
        context!(id => node.id, link => link, info => value(node))
    });
    rows.collect()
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

fn clipped(mut text: String) -> String {
    if let Some((at, _)) = text.char_indices().nth(NAME_CHARS_MAX) {
        text.truncate(at);
        text.push('…');
    }
    text
}
