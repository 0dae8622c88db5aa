//! Requests of replicas on their way to the controller, and its responses.

use norn_protocol::types::{BrokerEpoch, LeaderEpoch, NodeId, PartitionId};

use super::cluster::Cluster;
use super::node::Node;
use super::world::World;
use crate::controller::{Request, Response};
use crate::metadata::{FlushMode, KNOWN_MEMBER, PartitionEpoch};
use crate::replica::{AlterOutcome, Event, LogStatus, ResignOutcome};

/// A request on its way.
#[derive(Debug)]
pub(super) struct Pending {
    from: usize,
    incarnation: u64,
    request: Request,
    /// Of an AlterPartition whose sender waits.
    number: Option<u64>,
}

impl World {
    /// One of the requests on their way reaches the controller, or is lost, or its sender gives up first.
    pub fn request(&mut self) -> Result<(), String> {
        if self.requests.is_empty() {
            return Ok(());
        }
        let which = self.dice.index(self.requests.len());
        if matches!(self.requests[which].request, Request::ResignLeadership { .. }) {
            // It is repeated until the controller has decided.
            return self.carry_out(which, false);
        }
        match self.dice.below(10) {
            // It stays on its way.
            0 | 1 => {
                let from = self.requests[which].from;
                let incarnation = self.requests[which].incarnation;
                let number = self.requests[which].number.take();
                self.respond(from, incarnation, number, AlterOutcome::Unknown)
            }
            2 => {
                let Pending { from, incarnation, number, .. } = self.requests.swap_remove(which);
                self.respond(from, incarnation, number, AlterOutcome::Unknown)
            }
            lost_response => self.carry_out(which, lost_response == 3),
        }
    }

    /// The node's replica has ended. Its requests stay on their way, and nobody waits for their responses.
    pub fn forget_requests_of(&mut self, at: usize) {
        for pending in self.requests.iter_mut().filter(|pending| pending.from == at) {
            pending.number = None;
        }
    }

    pub fn carry_out_all(&mut self) -> Result<(), String> {
        while !self.requests.is_empty() {
            self.carry_out(0, false)?;
        }
        Ok(())
    }

    fn carry_out(&mut self, which: usize, is_response_lost: bool) -> Result<(), String> {
        let Pending { from, incarnation, request, number } = self.requests.swap_remove(which);
        let is_resignation = matches!(request, Request::ResignLeadership { .. });
        let is_offline = matches!(request, Request::ResignLeadership { is_offline: true, .. });
        let handed_over = match request {
            Request::ResignLeadership { leader_epoch, successors: Some(_), .. } => Some(leader_epoch),
            _ => None,
        };
        self.note(|_| format!("the controller is asked for {request:?}"));
        let restarted = self.restarted_joiner(&request);
        let is_done = !matches!(self.cluster.ask(request), Response::Failed(_));
        let admitted = if is_done { restarted } else { None };
        if let Some(node) = admitted {
            return Err(format!(
                "committed-prefix: node {node} joins the ISR for what its former process had"
            ));
        }
        if is_resignation && is_done {
            let partition = self.cluster.partition();
            if partition.isr.len() > 1 && partition.isr.contains(&self.nodes[from].id) {
                return Err(format!("liveness: node {} resigned and is in the ISR", from + 1));
            }
            if let Some(leader) =
                partition.leader.filter(|leader| self.nodes[(leader.0 - 1) as usize].has_resigned)
            {
                return Err(format!("liveness: node {leader} leads again, and its log is offline"));
            }
            self.nodes[from].has_resigned = is_offline && self.nodes[from].incarnation == incarnation;
        }
        if let Some(epoch) = handed_over {
            let outcome = if is_done { ResignOutcome::Accepted } else { ResignOutcome::Rejected };
            return self.event(from, Event::ResignationAnswered { epoch, outcome });
        }

        let outcome = if is_response_lost {
            AlterOutcome::Unknown
        } else if is_done {
            AlterOutcome::Committed
        } else {
            AlterOutcome::Rejected
        };
        self.respond(from, incarnation, number, outcome)
    }

    /// A node that an AlterPartition adds, and that has registered again since: it may have another disk (KIP-903).
    fn restarted_joiner(&self, request: &Request) -> Option<NodeId> {
        let Request::AlterPartition { isr, .. } = request else { return None };
        let mut joiners = isr.iter().filter(|(_, epoch)| *epoch != KNOWN_MEMBER);
        joiners.find(|(node, epoch)| *epoch != self.cluster.broker_epoch(*node)).map(|(node, _)| *node)
    }

    fn respond(
        &mut self,
        at: usize,
        incarnation: u64,
        number: Option<u64>,
        outcome: AlterOutcome,
    ) -> Result<(), String> {
        let Some(request) = number else { return Ok(()) };
        if self.nodes[at].incarnation != incarnation {
            return Ok(());
        }
        match outcome {
            AlterOutcome::Committed => self.totals.isr_changes += 1,
            AlterOutcome::Rejected => self.totals.rejected_changes += 1,
            AlterOutcome::Unknown => self.totals.unknown_changes += 1,
        }
        self.event(at, Event::AlterPartitionAnswered { request, outcome })
    }

    /// A process has sent its registration and has died before the controller had it.
    pub fn register_late(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.incarnation += 1;
        let registration = self.cluster.registration(node.id, node.incarnation, node.disk_number);
        let request = Request::RegisterBroker(registration);
        let incarnation = node.incarnation;
        self.requests.push(Pending { from: at, incarnation, request, number: None });
    }

    pub fn resign(
        &mut self,
        at: usize,
        leader_epoch: LeaderEpoch,
        log: LogStatus,
        successors: Option<Vec<NodeId>>,
    ) {
        let PartitionId { topic, index: partition } = Cluster::topic();
        let Node { id: node, broker_epoch, incarnation, .. } = self.nodes[at];
        let request = Request::ResignLeadership {
            topic,
            partition,
            node,
            broker_epoch,
            leader_epoch,
            is_offline: log == LogStatus::Offline,
            successors,
        };
        self.requests.push(Pending { from: at, incarnation, request, number: None });
    }

    /// Each incarnation that the present leader asks to add to the ISR has all committed records.
    pub fn check_joiners(&self, epoch: LeaderEpoch, isr: &[(NodeId, BrokerEpoch)]) -> Result<(), String> {
        if epoch != self.cluster.partition().leader_epoch {
            return Ok(());
        }
        let is_async = self.settings.flush_mode == FlushMode::Async;
        let mut joiners = self.nodes.iter().filter(|node| isr.contains(&(node.id, node.broker_epoch)));
        match joiners.find(|node| !node.disk.has_all(&self.check.committed, is_async)) {
            Some(node) => {
                Err(format!("committed-prefix: node {} is to join the ISR and lacks records", node.id))
            }
            None => Ok(()),
        }
    }

    pub fn alter_partition(
        &mut self,
        at: usize,
        number: u64,
        leader_epoch: LeaderEpoch,
        partition_epoch: PartitionEpoch,
        isr: Vec<(NodeId, BrokerEpoch)>,
    ) {
        let PartitionId { topic, index: partition } = Cluster::topic();
        let request = Request::AlterPartition { topic, partition, leader_epoch, partition_epoch, isr };
        let incarnation = self.nodes[at].incarnation;
        self.requests.push(Pending { from: at, incarnation, request, number: Some(number) });
    }
}
