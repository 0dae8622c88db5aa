//! Values that a simulator gives to all nodes of its world, one of each type. They survive the nodes' processes, as files do.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::sync::Arc;

use super::world::{try_world, world};
use crate::sync::Mutex;

#[derive(Default)]
pub(crate) struct Provided(Mutex<BTreeMap<TypeId, Arc<dyn Any + Send + Sync>>>);

/// Gives the current world this value, in place of an earlier one of its type.
pub fn provide<T: Any + Send + Sync>(value: T) {
    world().provided.0.lock().insert(TypeId::of::<T>(), Arc::new(value));
}

pub(crate) fn get<T: Any + Send + Sync>() -> Option<Arc<T>> {
    let world = try_world()?;
    let value = world.provided.0.lock().get(&TypeId::of::<T>())?.clone();
    value.downcast().ok()
}
