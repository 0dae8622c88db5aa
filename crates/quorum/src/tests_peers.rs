//! Three quorums with real tasks and directories, connected in memory.

use super::tests::{Log, config, soon};
use super::*;
use norn_env::clock;
use norn_env::disk::Open;
use norn_env::task;
use norn_env::testing::run;
use std::collections::BTreeMap;
use tokio::sync::mpsc;
use uuid::Uuid;

/// A member of the cluster.
struct Member {
    node: u64,
    log: Log,
    quorum: Quorum,
    _task: Handle<QuorumExit>,
}

/// Transports messages from one node to another, and the file of a snapshot under its received name.
async fn carry(
    mut from: mpsc::Receiver<Outgoing>,
    to: mpsc::Sender<Incoming>,
    disks: [Disk; 2],
    dir: String,
) {
    while let Some(outgoing) = from.recv().await {
        let (message, send) = match outgoing {
            Outgoing::Message(message) => (message, None),
            Outgoing::Snapshot(message, send) => (message, Some(send)),
        };
        if send.is_some() {
            let metadata = message.0.get_snapshot().get_metadata().clone();
            let source = format!("{dir}/snapshot-{:020}", metadata.index);
            let target = format!("{dir}/received-{:020}-{:020}", metadata.index, metadata.term);
            let file = disks[0].open_file(&source, Open::Read).await.unwrap();
            let bytes = file.read_at(0, file.len().await.unwrap() as usize).await.unwrap();
            let copy = disks[1].open_file(&target, Open::Create).await.unwrap();
            copy.write_at(0, vec![bytes]).await.unwrap();
            copy.sync_data().await.unwrap();
            disks[1].sync_dir(&dir).await.unwrap();
        }
        if to.send(Incoming::Message(message)).await.is_ok() {
            send.into_iter().for_each(SnapshotSend::delivered);
        }
    }
}

/// Starts these nodes of three. Messages to the others are dropped.
async fn start_some(root: &std::path::Path, nodes: &[u64], carriers: &mut Vec<Handle<()>>) -> Vec<Member> {
    let mut disks = BTreeMap::new();
    for node in 0..3 {
        Disk::open(root).unwrap().create_dir_all(&node.to_string()).await.unwrap();
        disks.insert(node, Disk::open(&root.join(node.to_string())).unwrap());
    }

    let mut inboxes: BTreeMap<u64, (mpsc::Sender<Incoming>, mpsc::Receiver<Incoming>)> =
        nodes.iter().map(|node| (*node, mpsc::channel(100))).collect();
    let senders: BTreeMap<u64, mpsc::Sender<Incoming>> =
        inboxes.iter().map(|(node, (sender, _))| (*node, sender.clone())).collect();
    let initial_voters: InitialVoters = (0..3).map(|node| (node, Uuid::nil())).collect();
    let raft_id = |node| Members::bootstrapped_with(&initial_voters).raft_id(node, Uuid::nil()).unwrap();
    let mut members = vec![];
    for node in nodes {
        let outgoing = PeerQueues::default();
        for (peer, sender) in senders.iter().filter(|(peer, _)| *peer != node) {
            let (queue, waiting) = mpsc::channel(100);
            outgoing.insert(raft_id(*peer), queue);
            let between = [disks[node].clone(), disks[peer].clone()];
            let carrier = carry(waiting, sender.clone(), between, config().dir);
            carriers.push(task::spawn("carrier", carrier));
        }

        // Two of three voters need one another, so a pause on a busy machine would depose the leader.
        let fetch_timeout = clock::Duration::from_secs(2);
        let config =
            QuorumConfig { node_id: *node, fetch_timeout, snapshot_entries: 20, tail_entries: 2, ..config() };
        let (_, incoming) = inboxes.remove(node).unwrap();
        let log = Log::default();
        let mut opened = MetadataLog::open(config, disks[node].clone(), log.clone()).await.unwrap();
        opened.begin(&initial_voters, raft_id(*node)).await.unwrap();
        let (quorum, task) = opened.start(Peers { outgoing, incoming }).unwrap();
        members.push(Member { node: *node, log, quorum, _task: task });
    }
    members
}

#[test]
fn a_node_whose_data_directory_has_lost_its_place_ends() {
    run(|| async {
        let root = tempfile::tempdir().unwrap();
        let disk = Disk::open(root.path()).unwrap();
        let mut log = MetadataLog::open(config(), disk, Log::default()).await.unwrap();
        log.begin_alone().await.unwrap();
        let (sender, incoming) = mpsc::channel(1);
        let (_quorum, task) = log.start(Peers { outgoing: PeerQueues::default(), incoming }).unwrap();
        sender.send(Incoming::Removed).await.unwrap();
        assert!(matches!(task.await, Ok(Err(QuorumError::Removed))));
    });
}

/// Waits until a member is the leader.
async fn leader(members: &[Member]) -> &Member {
    for _ in 0..6000 {
        let leads = |member: &&Member| member.quorum.status().borrow().leader == Some(member.node);
        if let Some(member) = members.iter().find(leads) {
            return member;
        }
        clock::sleep(clock::Duration::from_millis(10)).await;
    }
    panic!("no leader within 60 s");
}

#[test]
fn three_voters_agree_a_follower_reads_and_a_late_one_installs_a_snapshot() {
    run(|| async {
        let root = tempfile::tempdir().unwrap();
        let mut carriers = vec![];
        let members = start_some(root.path(), &[0, 1], &mut carriers).await;
        let leads = leader(&members).await;
        for n in 0..60_u8 {
            leads.quorum.propose(vec![n].into(), soon()).await.unwrap();
        }
        for member in &members {
            assert!(member.quorum.read(soon()).await.unwrap() >= 61);
            assert_eq!(member.log.commands().len(), 60);
        }

        let term = leads.quorum.status().borrow().term;
        let late = leads.quorum.propose_in(term - 1, "late".into(), soon()).await;
        assert!(matches!(late, Err(ProposeError::NotLeader { .. })));
        for member in &members {
            member.quorum.close().await;
        }
        drop((members, carriers));

        let mut carriers = vec![];
        let members = start_some(root.path(), &[0, 1, 2], &mut carriers).await;
        leader(&members).await;
        for member in &members {
            assert!(member.quorum.read(soon()).await.unwrap() >= 61);
        }
        assert_eq!(members[2].log.commands(), members[0].log.commands());
        assert_eq!(members[2].log.commands().len(), 60);
    });
}
