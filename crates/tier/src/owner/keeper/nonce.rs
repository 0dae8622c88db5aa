//! Tells the cluster's owner epoch from a clone's epoch with the same number, by the nonce in the epoch's object.

use bytes::Bytes;
use norn_core::tier::{OwnerEpoch, OwnerListing};
use norn_env::objects::StoreErrorKind;

use crate::{error::TierError, store::Store};

const EPOCH_BYTES_MAX: u64 = 1024;
/// An epoch's object has no checksum. It counts as another cluster's once this many reads return the same unexpected bytes.
const READS_OF_FOREIGN: usize = 3;

#[derive(Default)]
pub(super) struct NonceCheck {
    /// The epoch whose nonce was found in the store.
    named: Option<OwnerEpoch>,
}

impl NonceCheck {
    /// Returns whether the highest epoch in the listing has the number and the nonce of `epoch`.
    pub async fn is_named(
        &mut self,
        store: &Store,
        folder: &str,
        listing: &OwnerListing,
        epoch: OwnerEpoch,
    ) -> Result<bool, TierError> {
        if epoch.number == 0 || listing.epoch() != epoch.number {
            self.named = None;
        } else if self.named != Some(epoch) && has_nonce(store, folder, epoch).await? {
            self.named = Some(epoch);
        }
        Ok(self.named == Some(epoch))
    }
}

/// Whether this cluster has created the object with the epoch's number.
async fn has_nonce(store: &Store, folder: &str, epoch: OwnerEpoch) -> Result<bool, TierError> {
    let name = epoch.name(folder);
    let mut first = None;
    for _ in 0..READS_OF_FOREIGN {
        let text = match store.objects.get_whole(&name, EPOCH_BYTES_MAX, store.deadline()).await {
            Err(error) if error.kind() == StoreErrorKind::Length => Bytes::new(),
            read => read?,
        };
        if text == epoch.text() {
            return Ok(true);
        }
        if *first.get_or_insert_with(|| text.clone()) != text {
            return Err(TierError::Garbled(name));
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use norn_config::Config;
    use norn_node::metrics::Metrics;

    use super::*;
    use crate::testing::in_directory;

    #[test]
    fn an_epoch_is_named_only_while_the_highest_epoch_in_the_store_has_its_number_and_nonce() {
        norn_env::testing::run(|| {
            in_directory(|root| async move {
                let mut settings = Config::default().tier();
                settings.url = format!("file://{}", root.display());
                let store = Store::new(&settings, &Metrics::new(&[]));
                let mut check = NonceCheck::default();

                // The epoch that is put into the store, and the epoch in the metadata.
                for (stored, committed, expected) in [
                    (OwnerEpoch::new(1, 7), OwnerEpoch::new(1, 7), true),
                    (OwnerEpoch::new(2, 8), OwnerEpoch::new(1, 7), false),
                    (OwnerEpoch::new(3, 7), OwnerEpoch::new(3, 7), true),
                    (OwnerEpoch::new(4, 8), OwnerEpoch::new(4, 7), false),
                ] {
                    store.put(&stored.name("store"), vec![stored.text().into()]).await.unwrap();
                    let listing = OwnerListing::new("store", store.list("store").await.unwrap());
                    let is_named = check.is_named(&store, "store", &listing, committed).await.unwrap();
                    assert_eq!(is_named, expected, "{committed:?} after a put of {stored:?}");
                }
            })
        });
    }
}
