//! The JSON of a [`Restore`]. The full encoding nests the fields of the basic one.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Restore, Source};

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Basic {
    source: Source,
    name: String,
    replication_factor: Option<i16>,
    configs: BTreeMap<String, String>,
    takes_over: bool,
    is_dry_run: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Full {
    restore: Basic,
    new_name: Option<String>,
    with_deleted: bool,
    with_groups: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    accepts_loss: bool,
}

impl Basic {
    fn of(restore: &Restore) -> Basic {
        let Restore { source, name, replication_factor, configs, takes_over, is_dry_run, .. } =
            restore.clone();
        Basic { source, name, replication_factor, configs, takes_over, is_dry_run }
    }

    fn into_restore(self) -> Restore {
        let Basic { source, name, replication_factor, configs, takes_over, is_dry_run } = self;
        Restore { replication_factor, configs, takes_over, is_dry_run, ..Restore::new(source, name) }
    }
}

pub(super) mod basic {
    use super::*;

    pub(crate) fn serialize<S: Serializer>(restore: &Restore, serializer: S) -> Result<S::Ok, S::Error> {
        Basic::of(restore).serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Restore, D::Error> {
        Basic::deserialize(deserializer).map(Basic::into_restore)
    }
}

pub(super) mod full {
    use super::*;

    pub(crate) fn serialize<S: Serializer>(restore: &Restore, serializer: S) -> Result<S::Ok, S::Error> {
        let Restore { new_name, with_deleted, with_groups, accepts_loss, .. } = restore.clone();
        Full { restore: Basic::of(restore), new_name, with_deleted, with_groups, accepts_loss }
            .serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Restore, D::Error> {
        let Full { restore, new_name, with_deleted, with_groups, accepts_loss } =
            Full::deserialize(deserializer)?;
        Ok(Restore { new_name, with_deleted, with_groups, accepts_loss, ..restore.into_restore() })
    }
}
