//! The state of a translation from the variables of Kafka's images to settings.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use norn_env::text;

use crate::{Layer, Source, Values};

/// Reads a file that a variable names.
pub(super) type ReadFile<'a> = &'a dyn Fn(&Path) -> io::Result<Vec<u8>>;

/// A value with its origin.
#[derive(Clone)]
pub(super) struct Given {
    pub source: Source,
    pub value: String,
}

impl Given {
    pub fn by(var: &str, value: impl Into<String>) -> Given {
        Given { source: Source::Env { var: var.to_owned() }, value: value.into() }
    }

    /// Returns a value that an image has without any variable.
    pub fn by_default(value: impl Into<String>) -> Given {
        Given { source: Source::Default, value: value.into() }
    }

    /// Returns another value with the same source.
    pub fn with(&self, value: impl Into<String>) -> Given {
        Given { source: self.source.clone(), value: value.into() }
    }
}

pub(super) struct Translation<'a> {
    pub variables: BTreeMap<&'a str, &'a str>,
    /// The settings of all sources so far.
    pub layers: Vec<Layer>,
    pub read: ReadFile<'a>,
}

impl Translation<'_> {
    /// Returns the value of a variable, unless it is empty. With `_FILE` at its end, a variable names a file with the value.
    pub fn get(&self, var: &str) -> Result<Option<Given>, String> {
        let plain = |var: &str| {
            let given = Given::by(var, self.variables.get(var)?.trim_ascii());
            if given.value.is_empty() { None } else { Some(given) }
        };
        match (plain(&format!("{var}_FILE")), plain(var)) {
            (Some(path), _) => self.content(&path).map(Some),
            (None, Some(given)) if given.value.contains(char::REPLACEMENT_CHARACTER) => {
                Err(format!("the value of {var} is not UTF-8"))
            }
            (None, given) => Ok(given),
        }
    }

    /// Returns the text of a file. The error lacks the path, since a password is often given in place of the name of its file.
    pub fn content(&self, path: &Given) -> Result<Given, String> {
        match (self.read)(Path::new(&path.value)).and_then(|content| Ok(text::decode(&content)?)) {
            Ok(text) => Ok(path.with(text.trim_ascii())),
            Err(error) => Err(format!("could not read the file that {} names: {error}", path.source)),
        }
    }

    pub fn is_set(&self, name: &str) -> bool {
        self.layers.iter().any(|layer| layer.key == name)
    }

    /// Sets a setting that no source has set under its own name.
    pub fn fill(&mut self, name: &str, given: impl Into<Option<Given>>) {
        if self.is_set(name) {
            return;
        }
        if let Some(Given { source, value }) = given.into() {
            self.layers.push(Layer::new(source, name, value));
        }
    }

    /// Returns the valid settings so far. The others are reported when the configuration is built.
    pub fn values(&self) -> Values {
        Values::from_layers(self.layers.clone()).0
    }
}
