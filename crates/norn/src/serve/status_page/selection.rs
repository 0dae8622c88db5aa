//! What a request asks the page to show: a subject, a filter, a sort order, and a page of one table.

use axum::http::uri::Authority;
use serde_json::{Value, json};

use crate::client::host_port;

/// The number of rows that a table shows at a time.
const ROWS_MAX: usize = 50;
/// The longest filter, which is the longest name of a topic.
const FILTER_CHARS_MAX: usize = 249;
/// The values of `sort`.
const SORTS: [&str; 6] = ["name", "records", "in", "out", "size", "partitions"];

pub enum Subject {
    Cluster,
    Topic(String),
    Group(String),
}

pub struct Selection {
    pub subject: Subject,
    pub filter: String,
    lowercase_filter: String,
    pub sort: String,
    /// The table that shows another page than its first, and that page's number from 1 on.
    table: String,
    page: usize,
    /// The address by which the browser reaches this node.
    authority: Option<Authority>,
}

impl Selection {
    /// Parses a query. Ignores unknown parameters, which proxies and chat programs add to links.
    pub fn parse(query: &str, host: &str) -> Result<Selection, String> {
        let parameter = |name: &str| {
            let found = form_urlencoded::parse(query.as_bytes()).find(|(key, _)| *key == name);
            found.map(|(_, value)| value.into_owned())
        };
        let filter = parameter("filter").unwrap_or_default().trim().to_owned();
        if filter.chars().count() > FILTER_CHARS_MAX {
            return Err(format!("filter may have at most {FILTER_CHARS_MAX} characters"));
        }
        let sort = parameter("sort").unwrap_or_else(|| "size".to_owned());
        if !SORTS.contains(&sort.as_str()) {
            return Err(format!("sort must be one of {}", SORTS.join(", ")));
        }
        let Ok(page @ 1..) = parameter("page").map_or(Ok(1), |page| page.parse::<usize>()) else {
            return Err("page must be a number from 1 on".to_owned());
        };

        let subject = parameter("topic").map(Subject::Topic).or(parameter("group").map(Subject::Group));
        Ok(Selection {
            subject: subject.unwrap_or(Subject::Cluster),
            lowercase_filter: filter.to_lowercase(),
            filter,
            sort,
            table: parameter("table").unwrap_or_default(),
            page,
            authority: host.parse().ok(),
        })
    }

    pub fn matches(&self, name: &str) -> bool {
        self.filter.is_empty() || name.to_lowercase().contains(&self.lowercase_filter)
    }

    /// Returns the selected page of a table, with links to its neighbours. Only the items on that page become rows.
    pub fn page<T>(&self, table: &str, items: &[T], row: impl Fn(&T) -> Value) -> Value {
        let pages = items.len().div_ceil(ROWS_MAX).max(1);
        // A table may have shrunk since its link was made.
        let page = if self.table == table { self.page.min(pages) } else { 1 };
        let skipped = (page - 1) * ROWS_MAX;
        let rows: Vec<Value> = items.iter().skip(skipped).take(ROWS_MAX).map(row).collect();
        json!({
            "name": table,
            "first": skipped + 1,
            "last": skipped + rows.len(),
            "total": items.len(),
            "rows": rows,
            "previous": (page > 1).then(|| self.link_to_page(table, page - 1)),
            "next": (page < pages).then(|| self.link_to_page(table, page + 1)),
        })
    }

    fn link_to_page(&self, table: &str, page: usize) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        match &self.subject {
            Subject::Cluster => query.append_pair("filter", &self.filter).append_pair("sort", &self.sort),
            Subject::Topic(name) => query.append_pair("topic", name),
            Subject::Group(name) => query.append_pair("group", name),
        };
        query.append_pair("table", table).append_pair("page", &page.to_string());
        format!("?{}#{table}", query.finish())
    }

    /// Returns a link to another node's status page. Nodes do not know each other's `http.port`, so this assumes that all use the
    /// same port. That is likely only if they are on different hosts, with no proxy or tunnel in between.
    pub fn link_to_node(&self, own_host: &str, host: &str) -> Option<String> {
        let authority = self.authority.as_ref()?;
        let is_direct = authority.host().trim_matches(['[', ']']).eq_ignore_ascii_case(own_host);
        if !is_direct || host == own_host {
            return None;
        }
        let port = authority.port_u16()?;
        Some(format!("//{}/", host_port(host, port.into())))
    }
}
