//! The logins, ACLs and quotas of a running world: who each client is, and how the cluster is prepared for them.

mod provider;
mod rules;
mod settings;

use std::sync::Arc;
use std::time::Duration;

use norn_clients::check::{AccessEvent, History};
use norn_clients::client::sasl::{Framing, Login, Mechanism};
use norn_clients::workload::Plan;
use norn_clients::workload::access::{FIRST_USER, Realm, SECRET, SetUp, TOOLS_USER, WORKLOAD_USER};
use norn_env::clock;
use norn_env::sim::node;
use norn_env::sim::provided::provide;
use norn_env::task::Tasks;
pub(super) use settings::add as add_settings;

use self::provider::Provider;
use self::rules::Applied;
use crate::run::secrets;
use crate::tape::Tape;
use crate::world::client_hosts::{client_ip, on_host};
use crate::world::{BrokerHost, addresses, host_numbers};

/// The hosts of the administrator. They use the secured listener before all other clients do.
const SETUP_HOSTS: [&str; 2] = ["access-setup", "access-enforcer"];
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Starts the identity provider, and records the rules that each node holds, if the world has logins.
pub fn start(tape: &Tape, hosts: &Arc<Vec<BrokerHost>>, history: &History, tasks: &mut Tasks<()>) {
    let Some(plan) = tape.world.security.auth.clone() else { return };
    secrets::add("a password", SECRET);
    secrets::add("a token", provider::TOKEN_BEGINS);
    let provider = Provider::new(plan.provider.clone(), hosts.clone(), history.clone());
    let served = on_host("provider", host_numbers::TOKEN_PROVIDER, provider.clone().serve(tape.seed));
    tasks.spawn("identity provider", async move {
        let _ = served.await;
    });

    let world =
        AccessEvent::World { allows_without_acl: plan.allows_without_acl, provider: plan.provider.clone() };
    let history = history.clone();
    let issuer = Box::new(provider);
    provide(Applied::watch(hosts.clone(), history.clone()));
    let realm =
        Realm { seed: tape.seed, plan, history, issuer, host_of: client_ip, salted: Default::default() };
    realm.record(world);
    provide(realm);
}

/// Whether the calling client is the administrator.
pub(super) fn is_administrator() -> bool {
    SETUP_HOSTS.contains(&node::name(node::current()).as_str())
}

/// The login of the calling client.
pub(super) fn login() -> Option<Login> {
    let realm = Realm::current()?;
    let host = node::name(node::current());
    let logins = &realm.plan.logins;
    let newest = Framing::Requests(2);
    Some(match host.strip_prefix("client-").and_then(|number| number.parse::<usize>().ok()) {
        Some(number) if !logins.is_empty() => {
            let (mechanism, framing) = logins[number % logins.len()];
            realm.login(WORKLOAD_USER, mechanism, framing)
        }
        // These hosts connect as soon as any node listens.
        _ if host == "setup" || is_administrator() => realm.login(FIRST_USER, Mechanism::ScramSha256, newest),
        // Checks measure how soon these clients resume without a controller, and SCRAM would wait a second for one.
        _ => realm.login(TOOLS_USER, Mechanism::Plain, newest),
    })
}

/// Creates the user of the workload and its ACLs, and returns once no running broker lacks them. So its rights never change. With a
/// `plan`, it also creates the topics of the clients that meet ACLs and quotas.
pub async fn admit_clients(plan: Option<Arc<Plan>>, hosts: &[BrokerHost]) {
    let Some((realm, applied)) = Realm::current().zip(norn_env::testing::provided::<Applied>()) else {
        return;
    };
    let bootstrap = addresses(hosts);
    let work = async move {
        let mut set_up = SetUp::new(&realm, bootstrap);
        set_up.admit_workload().await;
        if let Some(plan) = plan {
            set_up.create_topics(&plan).await;
        }
    };
    on_host(SETUP_HOSTS[0], host_numbers::AUTH_SETUP, work).await;

    let newest = applied.newest();
    while hosts.iter().any(|host| host.is_broker() && host.is_running() && applied.for_host(host) < newest) {
        clock::sleep(POLL_INTERVAL).await;
    }
}

/// Ends the audit mode of a cluster that is being secured.
pub async fn enforce(hosts: &[BrokerHost]) {
    let (Some(realm), bootstrap) = (Realm::current(), addresses(hosts)) else { return };
    on_host(SETUP_HOSTS[1], host_numbers::AUTH_ENFORCEMENT, async move {
        SetUp::new(&realm, bootstrap).enforce().await
    })
    .await;
}
