//! Executes the commands of `norn mirror`, on whichever broker gets them.

use futures::future::{join, join_all};
use norn_core::{
    controller::{Failure, MirrorRequest, Promotion, Request},
    metadata::{FeatureLevel, Image, Mirror, MirrorOptions, Topic},
    mirror::{
        api::{Answer, Command, MirrorStatus},
        definition::{self, one_line, MirrorError, Selection},
        status::{describe, Copies, Report},
    },
};
use norn_env::{
    clock::{self, Instant},
    rand,
};
use norn_protocol::{types::Offset, ErrorCode};
use uuid::Uuid;

use super::{
    calls::{Call, REPORT_TIMEOUT},
    mailbox::{Order, Reply},
    probe::Probed,
    Mirrors,
};
use crate::controller::LEADERS_TIMEOUT;

/// The outcome of a command.
pub(crate) struct Executed {
    pub answer: Answer,
    /// Whether it was the first request of a planned promotion.
    pub begins_promotion: bool,
}

impl Mirrors {
    pub(crate) async fn execute(&self, command: Command, deadline: Instant) -> Result<Executed, Failure> {
        let image = self.controller.current_image(deadline).await?;
        if command != (Command::Status { name: None }) {
            image.require_level(FeatureLevel::TIERS_AND_MIRRORS, "Mirroring")?;
        }
        let mirrors = match command {
            Command::Create { name, options, replace, dry_run } => {
                let (mirror, status) = self.probe(&image, name, options, deadline).await?;
                definition::check(&image, &mirror, replace)?;
                if !dry_run {
                    self.record(MirrorRequest::Create { mirror: Box::new(mirror), replace }, deadline)
                        .await?;
                }
                vec![status]
            }
            Command::Status { name: Some(name) } => {
                vec![self.status(&image, definition::find(&image, &name)?).await]
            }
            Command::Status { name: None } => {
                let all: Vec<_> = image.mirrors().map(|mirror| self.status(&image, mirror)).collect();
                join_all(all).await
            }
            Command::Promote { name, topics, force, dry_run } => {
                let mirror = definition::find(&image, &name)?;
                let order = Order { topics, dry_run };
                return self.promote(&image, mirror, order, force, deadline).await;
            }
            Command::Delete { name } => {
                self.record(MirrorRequest::Delete { name }, deadline).await?;
                vec![]
            }
        };
        Ok(Executed { answer: Answer { mirrors, ..Answer::default() }, begins_promotion: false })
    }

    async fn record(&self, request: MirrorRequest, deadline: Instant) -> Result<(), Failure> {
        match self.controller.request(Request::ChangeMirrors(request), deadline).await {
            Ok(_) => Ok(()),
            // The controller has rejected this broker, and not the command.
            Err(error) if !self.controller.is_registered() => {
                Err(Failure { code: ErrorCode::NotController, message: error.to_string() })
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Lets each broker try the source, since each has its own file and its own way there.
    async fn probe(
        &self,
        image: &Image,
        name: String,
        options: MirrorOptions,
        deadline: Instant,
    ) -> Result<(Mirror, MirrorStatus), Failure> {
        Selection::of(&name, &options)?;
        let nodes: Vec<_> =
            image.brokers().filter(|broker| broker.is_active()).map(|broker| broker.node).collect();
        let calls: Vec<_> = nodes
            .iter()
            .map(|node| {
                self.ask::<Result<Probed, String>>(
                    *node,
                    Call::Probe { name: name.clone(), options: options.clone() },
                    deadline,
                )
            })
            .collect();
        let retry = |message: String| Failure { code: ErrorCode::RequestTimedOut, message };
        let mut first: Option<Probed> = None;
        for (answer, node) in join_all(calls).await.into_iter().zip(nodes) {
            let unusable = |reason: String| Failure {
                code: ErrorCode::BrokerNotAvailable,
                message: one_line(&format!("broker {node} cannot use the source: {reason}")),
            };
            let probed =
                answer.ok_or_else(|| retry(format!("broker {node} does not answer")))?.map_err(unusable)?;
            if first.as_ref().is_some_and(|first| first.cluster_id != probed.cluster_id) {
                return Err(unusable("it finds another cluster there than the other brokers".to_owned()));
            }
            first.get_or_insert(probed);
        }

        let Probed { cluster_id, report, acls } =
            first.ok_or_else(|| retry("all brokers are fenced".to_owned()))?;
        let mirror = Mirror {
            name,
            id: Uuid::from_bytes(rand::uuid_bytes()),
            source_cluster: cluster_id,
            options,
            epoch: 0,
            was_promoted: false,
        };
        let status = MirrorStatus { acls, ..describe(image, &mirror, &report, &Copies::new()) };
        Ok((mirror, status))
    }

    /// Asks the supervisor and the leaders. Without their answers the image still says much.
    async fn inquire(&self, image: &Image, mirror: &Mirror, order: Option<Order>) -> (Reply, Copies) {
        let call = Call::Report { mirror: mirror.id, order };
        let asked = async {
            self.ask::<Reply>(image.mirror_supervisor()?, call, clock::now() + REPORT_TIMEOUT).await
        };
        let (reply, copies) = join(asked, self.copies(image, &mirror.name)).await;
        let silent = || {
            let waits = vec!["the broker that supervises the mirror does not answer".to_owned()];
            Reply {
                report: Report { errors: waits.clone(), ..Report::default() },
                waits,
                is_new_order: false,
            }
        };
        (reply.unwrap_or_else(silent), copies)
    }

    async fn status(&self, image: &Image, mirror: &Mirror) -> MirrorStatus {
        let (reply, copies) = self.inquire(image, mirror, None).await;
        describe(image, mirror, &reply.report, &copies)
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
        let (mut reply, copies) = self.inquire(image, mirror, (!is_forced).then(|| order.clone())).await;
        if is_forced {
            reply.waits.clear();
        }
        if is_forced && !order.dry_run {
            let topics = topics.iter().map(|topic| forced(topic, &copies)).collect();
            self.record(MirrorRequest::Force { topics }, deadline).await?;
        }

        let image = self.controller.current_image(deadline).await?;
        if reply.waits.is_empty() && !order.dry_run {
            // A producer that starts right after the command must not meet a leader that still rejects it.
            let ids: Vec<_> = topics.iter().map(|topic| topic.id).collect();
            self.partitions.wait_until_usable(&ids, deadline.min(clock::now() + LEADERS_TIMEOUT)).await;
        }

        let mut status = describe(&image, mirror, &reply.report, &copies);
        status.topics.retain(|topic| order.topics.is_empty() || order.topics.contains(&topic.name));
        let answer = Answer { mirrors: vec![status], waits: reply.waits, ..Answer::default() };
        Ok(Executed { answer, begins_promotion: reply.is_new_order })
    }
}

/// The mirror's topics with these names, or all without any.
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
