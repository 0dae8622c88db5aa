//! Cooperative yields within one large request.

/// Yields to other tasks after each batch of items: one request may name very many, and the executor has few threads.
#[derive(Default)]
pub(crate) struct Yielder {
    items: usize,
}

impl Yielder {
    /// Items between two yields: well below a millisecond of work.
    const ITEMS: usize = 256;

    /// Counts one item, and yields periodically. Call it before each item.
    pub async fn tick(&mut self) {
        self.items += 1;
        if self.items.is_multiple_of(Self::ITEMS) {
            tokio::task::yield_now().await;
        }
    }
}
