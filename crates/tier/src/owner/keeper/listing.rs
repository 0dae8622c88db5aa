//! Lists the folder with the leases. In a bucket, the listing begins after the names of old [generations](norn_core::tier::generations).

use norn_core::tier::generations::fencing_token_of;

use super::Keeper;
use crate::error::TierError;

/// The maximum number of names per response. A folder with more current objects than this is listed in full.
const NAMES_MAX: usize = 1000;

/// Returns the names in the keeper's folder that determine its owner.
pub(super) async fn list(keeper: &mut Keeper) -> Result<Vec<String>, TierError> {
    let Keeper { context, folder, generations, candidate, .. } = keeper;
    let store = &context.store;
    // A directory keeps no delete markers, so it needs no generations.
    if store.objects.is_directory() {
        return store.list(folder).await;
    }

    let committed =
        context.controller.image().tier_store().map(|store| store.fencing_token).unwrap_or_default();
    // A broker deletes its earlier announcement only if it sees it.
    if candidate.has_announced() {
        generations.include(committed);
    }
    let mut names: Vec<String> = vec![];
    if let Some(after) = generations.start_after(folder, committed) {
        let listed = store.objects.list(folder, Some(&after), NAMES_MAX, store.deadline()).await?;
        names = listed.into_iter().map(|object| object.name).collect();
    }
    let has_fencing_token = names.iter().any(|name| fencing_token_of(name).is_some());
    if !has_fencing_token || names.len() >= NAMES_MAX {
        names = store.list(folder).await?;
    }
    generations.listed(&names);
    Ok(names)
}
