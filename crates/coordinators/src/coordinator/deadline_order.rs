//! Decides whether a coordinator handles its due deadline or the next request first. Pure.
//!
//! A due deadline waits for the requests that were already queued, so a member whose heartbeat is among them is not expired.
//! Later requests wait for the deadline. Thus neither can starve the other.

#[derive(Debug, Default)]
pub(super) struct DeadlineOrder {
    /// While a deadline is due: how many requests are handled before it.
    requests_ahead: Option<usize>,
}

impl DeadlineOrder {
    /// Whether to handle the deadline now. `queued` is the number of requests in the queue.
    pub fn deadline_is_next(&mut self, is_due: bool, queued: usize) -> bool {
        if !is_due {
            self.requests_ahead = None;
            return false;
        }
        *self.requests_ahead.get_or_insert(queued) == 0
    }

    pub fn request_handled(&mut self) {
        self.requests_ahead = self.requests_ahead.map(|ahead| ahead.saturating_sub(1));
    }

    pub fn deadline_handled(&mut self) {
        self.requests_ahead = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_that_is_never_empty_delays_a_deadline_only_by_earlier_requests() {
        let mut order = DeadlineOrder::default();
        assert!(!order.deadline_is_next(false, 5));
        for left in [3, 2, 1] {
            // A new request arrives for each that is handled.
            assert!(!order.deadline_is_next(true, 3), "{left} earlier requests");
            order.request_handled();
        }
        assert!(order.deadline_is_next(true, 3));
    }

    #[test]
    fn deadlines_that_are_always_due_do_not_stop_the_queue() {
        let mut order = DeadlineOrder::default();
        assert!(order.deadline_is_next(true, 0));
        order.deadline_handled();
        assert!(!order.deadline_is_next(true, 1), "a request arrived since");
        order.request_handled();
        assert!(order.deadline_is_next(true, 0));
    }

    #[test]
    fn a_deadline_that_a_request_has_postponed_is_not_handled() {
        let mut order = DeadlineOrder::default();
        assert!(!order.deadline_is_next(true, 2));
        order.request_handled();
        assert!(!order.deadline_is_next(false, 1));
        assert!(!order.deadline_is_next(true, 4), "the next deadline waits for the requests of its own time");
    }
}
