//! Finds the variants and fields that no sample has.
//!
//! A list of them would be forgotten along with the sample. So this module asks the decoders: it passes them invalid input, and the
//! errors of serde and prost name what they expect. That reaches nested and private types, and needs no derive on them.

use std::collections::{BTreeMap, BTreeSet};

use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};
use regex_lite::Regex;
use serde_json::{Map, Value};

/// Decodes its input, and returns the error.
type Decoder<'a, Input> = &'a dyn Fn(&Input) -> Option<String>;

/// A bound on the Protobuf tags in use.
const TAG_MAX: u32 = 63;

#[derive(Default)]
pub(super) struct Coverage {
    /// The JSON variants and Protobuf fields that a decoder accepts.
    known: BTreeSet<String>,
    sampled: BTreeSet<String>,
    /// The sampled fields of each JSON struct, by its name and its number of fields.
    structs: BTreeMap<(String, usize), BTreeSet<String>>,
}

impl Coverage {
    pub fn add_json(&mut self, json: &str, decoder: Decoder<'_, str>) {
        self.add_variants(json, decoder);
        self.add_structs(json, decoder);
    }

    /// Replaces each string in turn. If it named a variant, the error lists all variants of its enum.
    fn add_variants(&mut self, json: &str, decoder: Decoder<'_, str>) {
        for string in Regex::new(r#""(\\.|[^"\\])*""#).unwrap().find_iter(json) {
            let changed = format!(r#"{}"?"{}"#, &json[..string.start()], &json[string.end()..]);
            let error = decoder(&changed).unwrap_or_default();
            let Some(expected) = error.strip_prefix("unknown variant `?`") else { continue };

            let variants: Vec<_> = expected.split('`').skip(1).step_by(2).collect();
            let describe = |variant: &str| format!("the variant {variant} among {}", variants.join(", "));
            self.known.extend(variants.iter().copied().map(describe));
            self.sampled.insert(describe(string.as_str().trim_matches('"')));
        }
    }

    /// Replaces each object in turn with an empty array. For a struct with a required field, the error counts all its fields.
    fn add_structs(&mut self, json: &str, decoder: Decoder<'_, str>) {
        let expectation =
            Regex::new(r"^invalid length \d+, expected (struct .*) with (\d+) element").unwrap();
        for (at, _) in json.match_indices('{') {
            let error = decoder(&format!("{}[]", &json[..at])).unwrap_or_default();
            let Some(expected) = expectation.captures(&error) else { continue };

            let mut objects =
                serde_json::Deserializer::from_str(&json[at..]).into_iter::<Map<String, Value>>();
            let object = objects.next().unwrap().unwrap();
            let fields =
                self.structs.entry((expected[1].to_owned(), expected[2].parse().unwrap())).or_default();
            fields.extend(object.keys().cloned());
        }
    }

    pub fn add_protobuf(&mut self, bytes: &[u8], decoder: Decoder<'_, [u8]>) {
        self.add_known_fields(&[], decoder);
        self.add_sampled_fields(&[], bytes, decoder);
    }

    fn add_known_fields(&mut self, parents: &[u32], decoder: Decoder<'_, [u8]>) {
        for tag in 1..=TAG_MAX {
            let Some(field) = field_name(parents, tag, decoder) else { continue };
            if self.known.insert(field) {
                self.add_known_fields(&[parents, &[tag]].concat(), decoder);
            }
        }
    }

    fn add_sampled_fields(&mut self, parents: &[u32], mut bytes: &[u8], decoder: Decoder<'_, [u8]>) {
        while let Ok((tag, wire_type)) = decode_key(&mut bytes) {
            // Strings and packed numbers have no fields.
            let Some(field) = field_name(parents, tag, decoder) else { return };
            self.sampled.insert(field);

            let number = decode_varint(&mut bytes).unwrap();
            if wire_type == WireType::LengthDelimited {
                let (value, rest) = bytes.split_at(number as usize);
                self.add_sampled_fields(&[parents, &[tag]].concat(), value, decoder);
                bytes = rest;
            }
        }
    }

    pub fn missing(&self) -> BTreeSet<String> {
        let mut missing = &self.known - &self.sampled;
        for ((name, count), fields) in &self.structs {
            if fields.len() < *count {
                missing.insert(format!("a field of {name} besides {fields:?}"));
            }
        }
        missing
    }
}

/// Names the field with this tag in the message that the tags in `parents` lead to. The probe has a wire type that no message uses,
/// so the decoder rejects it for a known field, and skips it otherwise.
fn field_name(parents: &[u32], tag: u32, decoder: Decoder<'_, [u8]>) -> Option<String> {
    let mut probe = vec![];
    encode_key(tag, WireType::ThirtyTwoBit, &mut probe);
    probe.extend([0; 4]);
    for parent in parents.iter().rev() {
        let mut outer = vec![];
        encode_key(*parent, WireType::LengthDelimited, &mut outer);
        encode_varint(probe.len() as u64, &mut outer);
        probe = [outer, probe].concat();
    }

    let error = decoder(&probe).filter(|error| error.contains("invalid wire type: ThirtyTwoBit"))?;
    Some(format!("the field {} with tag {tag}", error.split(": ").nth(1)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(serde::Deserialize, serde::Serialize)]
    enum Outer {
        Nested {
            inner: Inner,
            #[serde(default)]
            optional: bool,
        },
    }

    #[derive(serde::Deserialize, serde::Serialize)]
    enum Inner {
        Old,
        New,
    }

    #[test]
    fn a_nested_json_variant_and_an_optional_field_need_samples() {
        let decoder = |json: &str| serde_json::from_str::<Outer>(json).err().map(|error| error.to_string());
        let mut coverage = Coverage::default();
        coverage.add_json(r#"{"Nested":{"inner":"Old"}}"#, &decoder);
        let expected = [
            r#"a field of struct variant Outer::Nested besides {"inner"}"#,
            "the variant New among Old, New",
        ];
        assert_eq!(coverage.missing(), expected.map(str::to_owned).into());

        coverage.add_json(r#"{"Nested":{"inner":"New","optional":true}}"#, &decoder);
        assert_eq!(coverage.missing(), BTreeSet::new());
    }

    #[derive(Clone, PartialEq, prost::Message)]
    struct Parent {
        #[prost(message, optional, tag = "1")]
        child: Option<Child>,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    struct Child {
        #[prost(string, tag = "1")]
        old: String,
        #[prost(int32, tag = "2")]
        new: i32,
    }

    #[test]
    fn a_nested_protobuf_field_needs_a_sample() {
        use prost::Message as _;

        let decoder = |bytes: &[u8]| Parent::decode(bytes).err().map(|error| error.to_string());
        let sample = |new| Parent { child: Some(Child { old: "text".to_owned(), new }) }.encode_to_vec();
        let mut coverage = Coverage::default();
        coverage.add_protobuf(&sample(0), &decoder);
        assert_eq!(coverage.missing(), ["the field Child.new with tag 2".to_owned()].into());

        coverage.add_protobuf(&sample(1), &decoder);
        assert_eq!(coverage.missing(), BTreeSet::new());
    }
}
