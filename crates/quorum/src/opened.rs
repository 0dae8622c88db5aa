//! A node's metadata log after recovery and before the quorum starts. In this phase the node determines how it joins the quorum.

use crate::bootstrap::{Action, ClusterBootstrap, Event, Identity, LogAtStart, ProtocolVersions};
use crate::config::QuorumConfig;
use crate::core::Core;
use crate::error::QuorumError;
use crate::handle::{Quorum, Status};
use crate::members::InitialVoters;
use crate::replay::Replayed;
use crate::replicated::Replicated;
use crate::snapshot::SnapshotFiles;
use crate::synced_end::SyncedEnd;
use crate::transport::{self, Peers};
use crate::{QuorumExit, StateMachine, driver, recovery, startup, writer};
use norn_env::disk::Disk;
use norn_env::rand;
use norn_env::task::{self, Handle};
use norn_log::wal::Wal;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use uuid::Uuid;

/// The capacity of the writer's queue of jobs, and of the driver's queue of completions.
const JOBS_MAX: usize = 64;

/// A recovered metadata log, or an empty directory for a new one. The node does not vote before [`MetadataLog::start`].
pub struct MetadataLog<S> {
    config: QuorumConfig,
    disk: Disk,
    wal: Wal,
    synced_end: SyncedEnd,
    /// The replayed log. Its snapshot has index 0 if there is no log yet.
    replayed: Replayed,
    machine: Replicated<S>,
    /// This node's Raft id, once it has been determined.
    raft_id: Option<u64>,
}

impl<S: StateMachine> MetadataLog<S> {
    /// Recovers what is in the directory. Where [`QuorumConfig::had_log`] says that there was a log, a missing one is an
    /// error, and nothing is created in its place.
    pub async fn open(config: QuorumConfig, disk: Disk, machine: S) -> Result<MetadataLog<S>, QuorumError> {
        let missing = || missing(&disk, &config);
        if config.had_log && !startup::has_files(&disk, &config.dir).await? {
            return Err(missing());
        }

        let mut machine = Replicated::new(machine);
        let mut synced_end = SyncedEnd::read(&disk, config.directory_id).await;
        let (wal, replayed) = startup::replay(&config, &disk, &synced_end, &mut machine).await?;
        if config.had_log && replayed.snapshot.index == 0 {
            return Err(missing());
        }
        if replayed.snapshot.index > 0 {
            recovery::check_current(&disk, &machine.members).await?;
        }
        synced_end.note(wal.next_sequence()).await;
        Ok(MetadataLog { config, disk, wal, synced_end, replayed, machine, raft_id: None })
    }

    /// The state of the log, as input for [`ClusterBootstrap`].
    pub fn at_start(&self) -> LogAtStart {
        match self.replayed.snapshot.index {
            0 => LogAtStart::None,
            // The state machine has only the snapshot's members, since it applies later entries only after the node has joined.
            _ => LogAtStart::Bootstrapped(self.replayed.members(&self.machine.members)),
        }
    }

    /// Returns the index and term of each entry, beginning with the last one that was trimmed.
    pub fn entries(&self) -> impl Iterator<Item = (u64, u64)> {
        let kept = self.replayed.entries.iter().map(|entry| (entry.index, entry.term));
        std::iter::once(self.replayed.base).chain(kept)
    }

    /// Returns the highest index that is known to be committed.
    pub fn commit(&self) -> u64 {
        self.replayed.hard_state.commit
    }

    /// Returns whether the log shows that no other node can become the leader.
    pub fn is_sole_voter(&self) -> bool {
        let LogAtStart::Bootstrapped(members) = self.at_start() else { return false };
        let own = members.raft_id(self.config.node_id, self.config.directory_id);
        own.is_some() && members.voters().eq(own) && !self.replayed.is_changing_members()
    }

    /// Returns this node's identity for a Hello. `cluster_id` is the id that its data directories record.
    pub fn identity(&self, incarnation: Uuid, cluster_id: Option<String>) -> Identity {
        let own =
            Identity::of_this_build(self.config.node_id, self.config.directory_id, incarnation, cluster_id);
        Identity { protocol: self.config.protocol, ..own }
    }

    /// The error for a directory whose log, and with it its votes, is gone.
    pub fn missing(&self) -> QuorumError {
        missing(&self.disk, &self.config)
    }

    /// Fails the startup for a reason that another node has reported. The reason is persisted if later startups must fail too.
    pub async fn refused(&mut self, error: QuorumError) -> QuorumError {
        recovery::note_end(&self.disk, &error).await;
        error
    }

    /// The snapshot files, for the transport.
    pub fn snapshot_files(&self) -> SnapshotFiles {
        SnapshotFiles::new(self.disk.clone(), self.config.dir.clone())
    }

    /// Joins the quorum as the only configured voter.
    pub async fn begin_alone(&mut self) -> Result<(), QuorumError> {
        let node_id = self.config.node_id;
        let own = self.identity(Uuid::from_bytes(rand::uuid_bytes()), None);
        let mut bootstrap = ClusterBootstrap::new(own, BTreeSet::from([node_id]), self.at_start());
        let mut actions = vec![];
        bootstrap.step(Event::Tick, &mut actions);
        let dir = self.config.dir.clone();
        match actions.pop() {
            Some(Action::Start { initial_voters, raft_id }) => self.begin(&initial_voters, raft_id).await,
            _ => {
                let members = &self.machine.members;
                let found = members.raft_ids().filter_map(|raft_id| members.node_id(raft_id)).collect();
                Err(QuorumError::NotAMember { dir, found, node_id })
            }
        }
    }

    /// Joins the quorum under this Raft id, as [`Action::Start`] requests. Without a log, it first durably creates one with these
    /// initial voters.
    pub async fn begin(&mut self, initial_voters: &InitialVoters, raft_id: u64) -> Result<(), QuorumError> {
        if self.replayed.snapshot.index == 0 {
            let MetadataLog { config, disk, wal, machine, .. } = self;
            self.replayed = startup::bootstrap(config, disk, wal, machine, initial_voters).await?;
        }
        self.raft_id = Some(raft_id);
        self.machine.publish();
        Ok(())
    }

    /// Starts the quorum's tasks; see [`crate::start`].
    ///
    /// # Panics
    ///
    /// If the node has not joined the quorum.
    pub fn start(self, peers: Peers) -> Result<(Quorum, Handle<QuorumExit>), QuorumError> {
        let MetadataLog { config, disk, wal, synced_end, replayed, machine, raft_id } = self;
        let raft_id = raft_id.expect("the node has joined the quorum before it starts");
        let members = replayed.members(&machine.members);
        let core = Core::new(config.clone(), raft_id, replayed, machine, wal.bytes(), rand::u64())?;
        let (proposals, waiting_proposals) = mpsc::channel(config.proposals_max);
        let (reads, waiting_reads) = mpsc::channel(driver::READS_MAX);
        let (jobs, waiting_jobs) = mpsc::channel(JOBS_MAX);
        let (done_sender, done) = mpsc::channel(JOBS_MAX);
        let (status_sender, status) = watch::channel(Status::default());
        let (members_sender, members) = watch::channel(members);
        let (trigger, closing) = task::shutdown();
        let writer = writer::Writer {
            disk: disk.clone(),
            dir: config.dir.clone(),
            wal,
            synced_end,
            jobs: waiting_jobs,
            done: done_sender,
        };
        let channels = driver::Channels {
            proposals: waiting_proposals,
            reads: waiting_reads,
            peers,
            jobs,
            done,
            reports: mpsc::channel(transport::SNAPSHOT_SENDS_MAX),
            writer: task::spawn("metadata-wal", writer.run()),
            status: status_sender,
            members: members_sender,
            closing,
        };
        let proposal_bytes_max = config.proposal_bytes_max;
        let driver = driver::Driver::new(core, config.dir, disk, config.tick, channels);
        let task = task::spawn("quorum", driver.run());
        let closing = Arc::new(trigger);
        let has_rejected = Arc::default();
        let quorum = Quorum { proposals, has_rejected, reads, proposal_bytes_max, status, members, closing };
        Ok((quorum, task))
    }
}

impl Identity {
    /// The identity of a process that speaks the protocol of this build.
    pub fn of_this_build(
        node: u64,
        directory: Uuid,
        incarnation: Uuid,
        cluster_id: Option<String>,
    ) -> Identity {
        let protocol = ProtocolVersions::OF_THIS_BUILD;
        Identity { node, directory, incarnation, protocol, cluster_id }
    }
}

fn missing(disk: &Disk, config: &QuorumConfig) -> QuorumError {
    QuorumError::LogMissing { dir: format!("{}/{}", disk.root().display(), config.dir) }
}
