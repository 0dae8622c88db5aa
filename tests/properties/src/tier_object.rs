//! Properties of what an object store returns: names, manifests and footers.

use norn_core::{
    producer::{Aborted, StoredProducers},
    tier::{BuiltObject, Footer, Manifest, ObjectBuilder, ObjectId, ObjectName},
};
use norn_protocol::{
    batch::empty_batch,
    types::{LeaderEpoch, Offset},
};

/// Any bytes are rejected, or read back as written. They get a valid length and checksum, or few would reach the fields.
pub fn tier_object(input: &[u8]) {
    if let Some(name) = ObjectName::parse(&String::from_utf8_lossy(input)) {
        assert!(input.starts_with(format!("{}/{}.", name.prefix.folder(), name.id).as_bytes()));
    }

    if let Ok(states) = StoredProducers::decode(input) {
        assert_eq!(StoredProducers::decode(&states.encode()), Ok(states));
    }

    let mut sealed = [input, &(input.len() as u32 + 8).to_be_bytes()].concat();
    sealed.extend(crc32c::crc32c(&sealed).to_be_bytes());
    if let Ok(manifest) = Manifest::decode(&sealed) {
        assert!(manifest.objects.iter().all(|object| manifest.object_at(object.first) == Some(object)));
        assert_eq!(Manifest::decode(&manifest.encode()), Ok(manifest));
    }

    let entry = object().entry;
    if let Ok(footer) = Footer::decode(&sealed, &entry) {
        assert!(footer.chunks.iter().all(|chunk| chunk.range().end <= entry.bytes));
        assert_eq!(footer.encode(entry.id), sealed);
    }
}

fn object() -> BuiltObject {
    let mut builder = ObjectBuilder::new(Offset::ZERO, 1);
    for epoch in 0..3 {
        let batch = empty_batch(builder.next(), builder.next().plus(100), LeaderEpoch(epoch));
        builder.push(batch.bytes).expect("the batch continues the object");
    }
    builder.finish(ObjectId::default(), &Aborted::default())
}

#[cfg(test)]
mod tests {
    use norn_core::tier::Prefix;
    use norn_protocol::types::TopicId;
    use proptest::prelude::*;

    use super::*;
    use crate::nearly::nearly;

    fn valid() -> Vec<Vec<u8>> {
        let BuiltObject { parts, entry, epochs } = object();
        let prefix = Prefix { cluster: "a b".into(), topic_id: TopicId::NONE, partition: 1 };
        let mut manifest = Manifest::new(prefix.clone(), Offset::ZERO);
        manifest.add(entry, &epochs);
        let unsealed = |bytes: &[u8]| bytes[..bytes.len() - 8].to_vec();
        let name = prefix.records(entry.id).into_bytes();
        vec![name, unsealed(&manifest.moved_to(prefix, true).encode()), unsealed(parts.last().unwrap())]
    }

    proptest! {
        #[test]
        fn any_states_of_producers_are_rejected_or_read_back(nearly_right in nearly(Just(StoredProducers::default().encode().to_vec()))) {
            tier_object(&nearly_right);
        }

        #[test]
        fn any_bytes_are_rejected_or_read_back_as_written(nearly_right in nearly(prop::sample::select(valid()))) {
            tier_object(&nearly_right);
        }
    }
}
