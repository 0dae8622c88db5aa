//! Selects records by key and by header. Kafka's protocol has no filters, so the command still fetches every record.

use std::convert::Infallible;

use clap::Args;
use norn_protocol::batch::{Header, Record};

// Neither filter works with a group, which would commit the offsets of records that nobody has seen.
#[derive(Clone, Debug, Args)]
pub struct Filter {
    /// Print only the records with this key; may be repeated to accept several keys
    #[arg(long, short, value_name = "TEXT", conflicts_with = "group")]
    key: Vec<String>,
    /// Print only the records with this header; may be repeated to require several headers
    #[arg(long, short = 'H', value_name = "NAME[=VALUE]", value_parser = header, conflicts_with = "group")]
    header: Vec<WantedHeader>,
}

#[derive(Clone, Debug)]
struct WantedHeader {
    name: String,
    /// `None` accepts any value.
    value: Option<String>,
}

impl Filter {
    pub fn accepts(&self, record: &Record) -> bool {
        let is_key = |key: &String| record.key.as_deref() == Some(key.as_bytes());
        let has_header = |wanted: &WantedHeader| record.headers.iter().any(|header| wanted.matches(header));
        (self.key.is_empty() || self.key.iter().any(is_key)) && self.header.iter().all(has_header)
    }
}

impl WantedHeader {
    fn matches(&self, header: &Header) -> bool {
        let is_value = |value: &String| header.value.as_deref() == Some(value.as_bytes());
        header.key.as_str() == self.name && self.value.as_ref().is_none_or(is_value)
    }
}

fn header(text: &str) -> Result<WantedHeader, Infallible> {
    Ok(match text.split_once('=') {
        Some((name, value)) => WantedHeader { name: name.to_owned(), value: Some(value.to_owned()) },
        None => WantedHeader { name: text.to_owned(), value: None },
    })
}
