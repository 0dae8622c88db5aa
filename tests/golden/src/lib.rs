//! Golden bytes of the messages between nodes, and of stored JSON documents.
//!
//! A simulation runs one build on all nodes, so it cannot notice that a renamed variant or a changed tag breaks a rolling upgrade.
//! The files in `tests/fixtures/messages` therefore keep what releases have sent. Each line has a name, and JSON or hexadecimal bytes.
//! The `golden_tests` module of each protocol encodes its samples, and fails unless the result equals the lines of its file.
//! It also fails if a decoder knows a variant or field that no sample has.
//!
//! Never change the line of a release. To add a variant or an optional field:
//!
//! 1. For JSON, append a line with it to the file, under `# Unreleased`. Older nodes reject unknown fields of controller requests, so
//!    a new field needs `#[serde(default, skip_serializing_if = ...)]`.
//! 2. For a binary message, add a value to the protocol's `golden_tests`. The failing test prints the line to append.

mod coverage;

use std::collections::BTreeSet;
use std::fmt::Debug;

use serde::{Serialize, de::DeserializeOwned};

use self::coverage::Coverage;

/// Compares one file of samples with the encodings of this build.
#[must_use]
pub struct Golden {
    path: String,
    stored: Vec<String>,
    encoded: Vec<String>,
    coverage: Coverage,
}

impl Golden {
    #[expect(clippy::disallowed_methods, reason = "it reads from the source tree")]
    pub fn open(name: &str) -> Golden {
        let path = format!("tests/fixtures/messages/{name}.txt");
        let text = std::fs::read_to_string(format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let stored = lines.map(str::to_owned).collect();
        Golden { path, stored, encoded: vec![], coverage: Coverage::default() }
    }

    /// Decodes each JSON sample of this name as a `T`, and encodes it again.
    pub fn json<T: Serialize + DeserializeOwned>(&mut self, name: &str) {
        let decode = |json: &str| serde_json::from_str::<T>(json).map_err(|error| error.to_string());
        for json in self.stored(name) {
            let value =
                decode(&json).unwrap_or_else(|error| panic!("{name} {json} does not decode: {error}"));
            self.text(name, &serde_json::to_string(&value).unwrap());
            self.coverage.add_json(&json, &|json| decode(json).err());
        }
    }

    /// Adds a Protobuf message as a sample.
    pub fn message<M: prost::Message + Default + PartialEq + Debug>(&mut self, name: &str, message: &M) {
        let bytes = message.encode_to_vec();
        assert_eq!(&M::decode(&bytes[..]).unwrap(), message);
        self.bytes(name, &bytes);
        self.cover::<M>(&bytes);
    }

    /// Adds these bytes as a sample. The caller checks their decoding.
    pub fn bytes(&mut self, name: &str, bytes: &[u8]) {
        let hex: Vec<_> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        self.text(name, &hex.concat());
    }

    pub fn text(&mut self, name: &str, text: &str) {
        self.encoded.push(format!("{name} {text}").trim_end().to_owned());
    }

    /// Requires a sample of each field of the Protobuf message `M`, and counts the fields in `bytes` as sampled.
    pub fn cover<M: prost::Message + Default>(&mut self, bytes: &[u8]) {
        self.coverage.add_protobuf(bytes, &|bytes| M::decode(bytes).err().map(|error| error.to_string()));
    }

    /// The texts of the samples with this name, of which there must be one.
    pub fn stored(&self, name: &str) -> Vec<String> {
        let texts = self.stored.iter().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let texts: Vec<_> = texts.map(str::to_owned).collect();
        assert!(!texts.is_empty(), "{} has no sample of {name}", self.path);
        texts
    }

    /// The binary samples with this name.
    pub fn stored_bytes(&self, name: &str) -> Vec<Vec<u8>> {
        let decode = |hex: &String| {
            let starts = (0..hex.len()).step_by(2);
            starts.map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
        };
        self.stored(name).iter().map(decode).collect()
    }

    /// Asserts that this build has encoded exactly the lines of the file, and that they cover all variants and fields.
    pub fn check(self) {
        let changed = self.stored.iter().filter(|line| !self.encoded.contains(line));
        let added = self.encoded.iter().filter(|line| !self.stored.contains(line));
        let missing: BTreeSet<String> = self.coverage.missing();

        let mut problems: Vec<_> = changed.map(|line| format!("no longer encoded: {line}")).collect();
        problems.extend(added.map(|line| format!("not in the file: {line}")));
        problems.extend(missing.iter().map(|item| format!("no sample: {item}")));
        assert!(
            problems.is_empty(),
            "{} differs from this build. See tests/golden/src/lib.rs.\n{}",
            self.path,
            problems.join("\n")
        );
    }
}
