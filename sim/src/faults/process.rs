//! Faults of processes, hosts and clocks.

use std::time::Duration;

use madsim::runtime::Handle;
use norn_env::clock;
use norn_env::sim::{ClockCtl, node, world};

use super::active::Target;
use super::injector::FaultInjector;
use super::operator::{LEVEL_MAX, level_max};
use super::{Fault, FaultKind, clean_shutdown};

impl FaultInjector {
    /// Kills the broker, if it runs, and restarts it. This may interrupt a clean shutdown.
    pub(super) async fn kill(&self, fault: &Fault, broker: usize, down_ms: u64) {
        let host = &self.brokers[broker];
        if !host.is_running() {
            return;
        }
        self.note(fault);
        host.take_down();
        self.wait_ms(down_ms).await;
        host.allow_start();
    }

    /// Keeps the broker down until `allow_start`. A clean shutdown may take until the end of all faults.
    pub(super) async fn stop(&self, broker: usize, is_clean: bool) {
        let host = &self.brokers[broker];
        host.keep_stopped();
        if is_clean && host.tell_to_stop() {
            let _ = clock::timeout_at(self.end, host.ended()).await;
        }
        host.kill();
    }

    pub(super) async fn pause(&self, fault: &Fault, broker: usize, for_ms: u64) {
        let host = &self.brokers[broker];
        if !host.is_running() {
            return;
        }
        self.note(fault);
        let process = host.incarnation();
        let set = |_, paused: Option<u32>| match paused {
            // The paused process has died, so there is nothing to resume.
            _ if host.incarnation() != process => {}
            Some(_) => Handle::current().pause(host.id),
            None => Handle::current().resume(host.id),
        };
        self.keep_active(&[Target::Paused(host.key, process)], 1, for_ms, set).await;
    }

    pub(super) async fn reconfigure(&self, fault: &Fault) {
        let Fault::Reconfigure { broker, ref settings, down_ms } = *fault else { return };
        // There is no way back to the old build once the level may have risen.
        let fault_log = self.fault_log();
        let needed = if fault_log.any(&[FaultKind::Upgrade]) {
            level_max(&self.brokers[broker])
        } else {
            fault_log.newest.image().feature_level().0
        };
        let level = settings.get(LEVEL_MAX).and_then(|level| level.parse::<u16>().ok());
        if level.is_some_and(|level| level < needed) {
            return;
        }
        self.note(fault);
        self.brokers[broker].change_settings(settings);
        self.graceful_stop(&Fault::GracefulStop { broker, down_ms }, broker, down_ms).await;
    }

    pub(super) async fn address_change(&self, fault: &Fault, broker: usize, for_ms: u64) {
        let host = &self.brokers[broker];
        let mut usual = host.spec.config.clone();
        usual.retain(|name, _| name.ends_with("listeners"));

        // The addresses of the initial voters are in the settings of other nodes.
        let peer_port = if host.spec.is_voter() { ":5001" } else { ":5002" };
        let mut moved = usual.clone();
        for value in moved.values_mut() {
            *value = value.replace(":9092", ":9093").replace(":5001", peer_port);
        }
        self.note(fault);

        let restart = Fault::Restart { broker };
        host.change_settings(&moved);
        self.kill(&restart, broker, 0).await;
        self.wait_ms(for_ms).await;
        host.change_settings(&usual);
        self.kill(&restart, broker, 0).await;
    }

    pub(super) async fn graceful_stop(&self, fault: &Fault, broker: usize, down_ms: u64) {
        let host = &self.brokers[broker];
        if !host.tell_to_stop() {
            return;
        }
        self.note(fault);
        let requested_at = world().elapsed();
        host.keep_stopped();
        match clock::timeout_at(clock::now() + clean_shutdown::STOP_MAX, host.ended()).await {
            Ok(true) => {
                let missing = clean_shutdown::missing(host, &self.fault_log());
                self.log(|log| log.findings.extend(missing));
            }
            // Another fault killed the process.
            Ok(false) => return host.allow_start(),
            Err(_) => self.stop_overdue(broker, requested_at).await,
        }
        host.kill();
        self.wait_ms(down_ms).await;
        host.allow_start();
    }

    /// Reports a shutdown that takes too long, unless a disk fault or a pause explains it.
    async fn stop_overdue(&self, broker: usize, requested_at: Duration) {
        let holds_up = |fault: &Fault| fault.kind().hinders_disk() || fault.kind() == FaultKind::Pause;
        let is_cause = |fault: &Fault| holds_up(fault) && fault.broker() == Some(broker);
        if !self.log(|log| log.active(requested_at, world().elapsed()).any(is_cause)) {
            let overdue = clean_shutdown::overdue(&self.brokers[broker]).await;
            self.log(|log| log.findings.push(overdue));
        }
    }

    /// Cuts the host's power, even if no process runs: unsynced writes are lost all the same.
    pub(super) async fn power_loss(&self, fault: &Fault, broker: usize, down_ms: u64) {
        let host = &self.brokers[broker];
        if !host.lose_power() {
            return;
        }
        self.note(fault);
        self.note_loss(broker, world().elapsed());
        self.wait_ms(down_ms).await;
        host.regain_power();
    }

    pub(super) async fn client_crash(&self, fault: &Fault, client: usize, down_ms: u64) {
        let Some(id) = self.clients.node(client) else { return };
        if Handle::current().is_exit(id) {
            return;
        }
        self.note(fault);
        Handle::current().kill(id);
        self.wait_ms(down_ms).await;
        Handle::current().restart(id);
    }

    pub(super) async fn client_pause(&self, fault: &Fault, client: usize, for_ms: u64) {
        let Some(id) = self.clients.node(client) else { return };
        self.note(fault);
        let set = |_, paused: Option<u32>| match paused {
            Some(_) => Handle::current().pause(id),
            None => Handle::current().resume(id),
        };
        self.keep_active(&[Target::Paused(node::key(id), 0)], 1, for_ms, set).await;
    }

    pub(super) fn clock_jump(&self, fault: &Fault, broker: usize, by_ms: i64) {
        self.note(fault);
        ClockCtl::current().jump(self.brokers[broker].key, by_ms);
    }

    pub(super) fn clock_drift(&self, fault: &Fault, broker: usize, ppm: i64) {
        self.note(fault);
        ClockCtl::current().set_drift(self.brokers[broker].key, ppm);
    }
}
