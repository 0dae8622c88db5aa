//! Executes the commands of `norn mirror`, on whichever broker receives them.

use std::collections::BTreeSet;

use futures::future::{join, join_all};
use norn_core::{
    controller::{Failure, MirrorRequest, NoteChange, Promotion, Request},
    metadata::{Image, Mirror, Topic},
    mirror::{
        acceptance,
        api::{Command, MirrorStatus},
        definition::{self, MirrorError, one_line},
        incompatibility::Incompatibilities,
        losses,
        status::{Copies, Report, describe, forced_alone},
    },
};
use norn_env::{
    clock::{self, Instant},
    rand,
};
use norn_node::controller::LEADERS_TIMEOUT;
use norn_protocol::{ErrorCode, types::Offset};
use uuid::Uuid;

use super::{
    Mirrors,
    calls::{Call, REPORT_TIMEOUT},
    creation::{self, Creation},
    defaults,
    mailbox::{Coverage, Order, Reply},
    verdict::Verdict,
};

/// The maximum number of notes per controller request. The controller handles nothing else during a request.
const NOTES_AT_ONCE: usize = 1000;
const SILENT: &str = "the broker that supervises the mirror does not answer";

/// The outcome of a command.
#[derive(Default)]
pub struct Executed {
    pub mirrors: Vec<MirrorStatus>,
    pub waits: Vec<String>,
    pub failure: Option<Failure>,
    /// Whether it was the first request of a planned promotion.
    pub begins_promotion: bool,
}

impl Mirrors {
    pub async fn execute(&self, command: Command, deadline: Instant) -> Executed {
        let executed = Box::pin(self.dispatch(command, deadline)).await;
        executed.unwrap_or_else(|failure| Executed { failure: Some(failure), ..Executed::default() })
    }

    async fn dispatch(&self, command: Command, deadline: Instant) -> Result<Executed, Failure> {
        let image = self.controller.current_image(deadline).await?;
        let mirrors = match command {
            Command::Create { name, options, replace, dry_run, exclude_topics, exclude_groups, accept } => {
                let exclusions = definition::exclusions(&image, &name, exclude_topics, exclude_groups);
                let requested = Creation { name, options, exclusions, accept, replace, dry_run };
                vec![creation::create(self, &image, requested, deadline).await?]
            }
            Command::Status { name: Some(name) } => {
                vec![self.status(&image, definition::find(&image, &name)?).await]
            }
            Command::Status { name: None } => {
                let all: Vec<_> = image.mirrors().map(|mirror| self.status(&image, mirror)).collect();
                join_all(all).await
            }
            Command::Promote { name, topics, force, dry_run, accept } => {
                let mirror = definition::find(&image, &name)?;
                let order = Order { topics, dry_run, accept };
                return self.promote(&image, mirror, order, force, deadline).await;
            }
            Command::Delete { name, force } => {
                return self.delete(&image, definition::find(&image, &name)?, force, deadline).await;
            }
            Command::Accept { name, incompatibilities } => {
                vec![
                    self.accept(&image, definition::find(&image, &name)?, &incompatibilities, deadline)
                        .await?,
                ]
            }
            Command::Recopy { name, topics } => {
                let mirror = definition::find(&image, &name)?.id;
                self.record(MirrorRequest::Notes { mirror, change: NoteChange::Recopy(topics) }, deadline)
                    .await?;
                vec![]
            }
        };
        Ok(Executed { mirrors, ..Executed::default() })
    }

    pub(super) async fn record(&self, request: MirrorRequest, deadline: Instant) -> Result<(), Failure> {
        match self.controller.request(Request::ChangeMirrors(request), deadline).await {
            Ok(_) => Ok(()),
            // The controller has rejected this broker, not the command.
            Err(error) if !self.controller.is_registered() => {
                Err(Failure { code: ErrorCode::NotController, message: error.to_string() })
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Asks the controller to store a note for each subject. Sends nothing if there are no subjects.
    pub(super) async fn store_notes<T: Clone>(
        &self,
        mirror: Uuid,
        subjects: &BTreeSet<T>,
        change: fn(Vec<T>) -> NoteChange,
        deadline: Instant,
    ) -> Result<(), Failure> {
        let subjects: Vec<T> = subjects.iter().cloned().collect();
        for chunk in subjects.chunks(NOTES_AT_ONCE) {
            self.record(MirrorRequest::Notes { mirror, change: change(chunk.to_vec()) }, deadline).await?;
        }
        Ok(())
    }

    /// Queries the supervisor and the leaders. If they do not answer, the metadata image still provides much of the status.
    async fn inquire(&self, image: &Image, mirror: &Mirror, order: Option<Order>) -> (Reply, Copies) {
        let call_id = order.is_some().then(rand::u64);
        let call = Call::Report { mirror: mirror.id, order, call_id };
        let requested = async {
            self.ask::<Reply>(image.mirror_supervisor()?, call, clock::now() + REPORT_TIMEOUT).await
        };
        let (reply, copies) = join(requested, self.copies(image, &mirror.name)).await;
        let mut reply = reply.unwrap_or_else(|| Reply {
            report: Report { errors: vec![SILENT.to_owned()], ..Report::default() },
            verdict: Verdict::waiting(SILENT),
            coverage: Coverage::Pending,
            ..Reply::default()
        });

        for loss in losses::incompatibilities(image, &mirror.name, &losses::skipped(&copies)) {
            reply.incompatibilities.add(loss);
        }
        reply.report.warnings.extend(reply.coverage.warning().map(str::to_owned));
        (reply, copies)
    }

    async fn status(&self, image: &Image, mirror: &Mirror) -> MirrorStatus {
        let (reply, copies) = self.inquire(image, mirror, None).await;
        let mut status = describe(image, mirror, &reply.report, &copies);
        status.list_incompatibilities(image, &reply.incompatibilities, &BTreeSet::new());
        status
    }

    async fn accept(
        &self,
        image: &Image,
        mirror: &Mirror,
        words: &[String],
        deadline: Instant,
    ) -> Result<MirrorStatus, Failure> {
        let (reply, copies) = self.inquire(image, mirror, None).await;
        reply.coverage.check_reported(&mirror.name)?;
        let names = acceptance::resolve(image, &mirror.name, &reply.incompatibilities, words)?;
        self.store_notes(mirror.id, &names, NoteChange::Accept, deadline).await?;

        let mut status = describe(image, mirror, &reply.report, &copies);
        status.list_incompatibilities(image, &reply.incompatibilities, &names);
        Ok(status)
    }

    /// Deletes a mirror. The response has the mirror's last status, because its incompatibilities cannot be queried afterwards.
    async fn delete(
        &self,
        image: &Image,
        mirror: &Mirror,
        is_forced: bool,
        deadline: Instant,
    ) -> Result<Executed, Failure> {
        let name = &mirror.name;
        definition::check_unused(image, name)?;
        let (reply, copies) = self.inquire(image, mirror, None).await;
        let mut last = describe(image, mirror, &reply.report, &copies);
        last.list_incompatibilities(image, &reply.incompatibilities, &BTreeSet::new());

        if !is_forced && !acceptance::is_abandoned(image, name) {
            reply.coverage.check_reported(name)?;
            if let Err(error) = acceptance::check_deletion(image, name, &reply.incompatibilities) {
                return Ok(Executed {
                    mirrors: vec![last],
                    failure: Some(error.into()),
                    ..Executed::default()
                });
            }
        }

        // A promotion skips this step if it is interrupted, or if a broker is down.
        let ids: Vec<_> = image.topics_of_mirror(name).iter().map(|(topic, _)| topic.id).collect();
        let warning = defaults::inherit(self, image, &ids, deadline).await;
        last.warnings.extend(warning.map(|text| format!("{text}. `norn topic config --unset` removes them")));

        self.record(MirrorRequest::Delete { name: name.clone() }, deadline).await?;
        Ok(Executed { mirrors: vec![last], ..Executed::default() })
    }

    async fn promote(
        &self,
        image: &Image,
        mirror: &Mirror,
        order: Order,
        is_forced: bool,
        deadline: Instant,
    ) -> Result<Executed, Failure> {
        let topics = select(image, &mirror.name, &order.topics, is_forced)?;
        let (reply, copies) = self.inquire(image, mirror, (!is_forced).then(|| order.clone())).await;
        let Verdict { waits, accepted, refusal } = if is_forced { Verdict::default() } else { reply.verdict };
        if is_forced && !order.dry_run {
            let topics = topics.iter().map(|topic| forced(topic, &copies)).collect();
            self.record(MirrorRequest::Force { topics }, deadline).await?;
        }

        let after = self.controller.current_image(deadline).await?;
        let mut status = describe(&after, mirror, &reply.report, &copies);
        // Once all topics are force-promoted, the image no longer shows that some were promoted before the others.
        if forced_alone(&after, mirror).is_none() {
            status.warnings.extend(forced_alone(image, mirror));
        }
        if waits.is_empty() && !order.dry_run {
            // A producer that starts right after the command must not reach a leader that still rejects it.
            let ids: Vec<_> = topics.iter().map(|topic| topic.id).collect();
            self.partitions.wait_until_usable(&ids, deadline.min(clock::now() + LEADERS_TIMEOUT)).await;
            let warning = defaults::inherit(self, &after, &ids, deadline).await;
            status.warnings.extend(warning.map(|text| format!("{text}. `norn mirror delete` tries again")));
        }

        status.topics.retain(|topic| order.topics.is_empty() || order.topics.contains(&topic.name));
        let incompatibilities: Incompatibilities = reply
            .incompatibilities
            .iter()
            .filter(|incompatibility| incompatibility.concerns(&order.topics))
            .cloned()
            .collect();
        // In the later image, the incompatibilities of the topics that were just force-promoted no longer apply.
        status.list_incompatibilities(image, &incompatibilities, &accepted.unwrap_or_default());
        let failure = refusal.map(Failure::from);
        Ok(Executed { mirrors: vec![status], waits, failure, begins_promotion: reply.is_new_order })
    }
}

/// Returns the mirror's topics with these names, or all of its topics if no names are given.
fn select<'a>(
    image: &'a Image,
    mirror: &str,
    names: &[String],
    is_forced: bool,
) -> Result<Vec<&'a Topic>, MirrorError> {
    let named = |name: &String| {
        let topic = image
            .topic_by_name(name)
            .filter(|topic| topic.origin().is_some_and(|origin| origin.mirror == mirror));
        topic
            .map(|topic| &**topic)
            .ok_or_else(|| MirrorError::UnknownTopic { name: mirror.to_owned(), topic: one_line(name) })
    };
    let mut topics: Vec<&Topic> = match names {
        [] => image.topics_of_mirror(mirror).into_iter().map(|(topic, _)| topic).collect(),
        _ => names.iter().map(named).collect::<Result<_, _>>()?,
    };
    topics.sort_by_key(|topic| topic.id);
    topics.dedup_by_key(|topic| topic.id);
    match topics.iter().find_map(|topic| Some((topic.name.to_string(), topic.origin()?.halt()?.to_owned()))) {
        Some((topic, reason)) if !is_forced => Err(MirrorError::Halted { topic, reason }),
        _ => Ok(topics),
    }
}

fn forced(topic: &Topic, copies: &Copies) -> Promotion {
    let end = |index: usize| Some(copies.get(&topic.id)?.get(index)?.as_ref()?.end);
    Promotion::of(
        topic,
        (0..topic.partitions().len()).map(|index| end(index).unwrap_or(Offset::NONE)).collect(),
    )
}
