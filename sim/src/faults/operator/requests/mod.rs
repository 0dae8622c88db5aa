//! The operation `requests`: the operator sends valid and invalid administrative requests of any API and version, concurrently
//! with everything else.
//!
//! The [`catalog`] lists the requests, each file of [`apis`] generates their arguments and states Kafka's response, and [`case`]
//! has the checks. The other checks tolerate no effect of these requests. A request may arrive arbitrarily late, so it targets a
//! client's object only if it is validate-only, or invalid in every state of the cluster.
//!
//! The operator's own topics, groups and users have names that begin with `op-`. A test fails if a served API
//! or a command of `norn` is neither generated nor listed with a reason.
//!
//! # Not covered
//!
//! - The operator is a super user, and its topics have no records. It only validates brokers' settings, and
//!   changes no log levels.
//! - It sends changes of nodes, mirrors and the object store only where they must be rejected, and then
//!   accepts any error. It sends only those transaction aborts that must be rejected.
//! - It does not check inherited settings, authorized operations, or the descriptions of tiered topics and
//!   mirrors.
//! - Descriptions of the clients' groups and transactions are compared with the coordinators' own cores,
//!   whose bugs they share.

mod apis;
mod case;
mod catalog;
mod desk;
mod draw;
mod facts;
mod timing;
mod witness;

use norn_env::sim::Stream;

pub(super) use self::desk::Desk;
pub use self::witness::watch;
use super::{Operator, pause};
use crate::faults::Fault;
use crate::world::security::Secured;

/// The start of the names of the operator's own topics, groups, users and ACLs.
pub const OWN_PREFIX: &str = "op-";

impl Operator {
    pub(super) async fn send_requests(&mut self, change: &Fault) {
        let Fault::Requests { choice, count, every_ms } = *change else { return };
        // The operator has no lasting listener and no rights while the cluster is being secured.
        if !Secured::current().is_complete() {
            return;
        }
        let Some(mut desk) = self.desk.take() else { return };
        self.injector.note(change);

        for round in 0..count {
            if !self.has_faults() {
                break;
            }
            desk.play(Stream::detached(choice, &format!("round {round}"))).await;
            self.injector.wait_ms(every_ms).await;
        }
        desk.conclude().await;
        self.desk = Some(desk);
    }

    /// Deletes the operator's topics, so that no late request moves them during the final checks.
    pub(super) async fn delete_own_topics(&mut self) {
        loop {
            let image = self.newest.image();
            let own = image.topics().find(|topic| topic.name.starts_with(OWN_PREFIX)).map(|topic| topic.id);
            let Some(id) = own else { return };
            self.tools().delete(id.0).await;
            if self.newest.image().topic(id).is_some() {
                pause().await;
            }
        }
    }
}
