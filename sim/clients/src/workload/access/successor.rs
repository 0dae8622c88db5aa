//! Replaces a guest's credential while a connection uses it. The user name stays the same, so a broker must track the credential
//! itself to reject the connection.

use std::time::Duration;

use kafka_protocol::messages::MetadataRequest;
use norn_env::clock;

use super::changes;
use super::realm::{Realm, STORED_GUESTS};
use crate::check::{AccessEvent, LoginCredentials, Rule};
use crate::client::sasl::{Exchange, Framing};
use crate::client::{Access, BareConnection, Cluster, Connection};

/// How long a broker may take to close the connections of a deleted user.
pub const CLOSED_WITHIN: Duration = Duration::from_millis(200);
/// After the handshake and the first message of SCRAM, the broker has looked the credential up.
const STEPS_TO_LOOK_UP: usize = 2;

/// Makes all changes through `admin`, so that its broker has applied them. Returns `None` if a step fails, which the last step
/// should.
pub async fn replace_credential(realm: &Realm, cluster: &mut Cluster, admin: &Connection) -> Option<()> {
    let rng = cluster.rng().clone();
    let client = cluster.client();
    let broker = admin.broker();
    let (user, mechanism) = *rng.pick(&STORED_GUESTS);
    let login = realm.login(user, mechanism, Framing::Requests(2));
    set_password(realm, cluster, admin, user, Some(0)).await?;

    let access = Access::of(*cluster.bootstrap().get(broker)?);
    let mut guest = BareConnection::new(access.connect(cluster.deadline()).await.ok()?);
    let mut exchange = Exchange::new(login.clone());
    let is_deleted = rng.chance(0.7);
    let is_during_login = is_deleted && rng.chance(0.6);
    for _ in 0..STEPS_TO_LOOK_UP + usize::from(!is_during_login) {
        clock::timeout_at(cluster.deadline(), guest.step(&mut exchange)).await.ok()?.ok()?;
    }

    if !is_deleted {
        // The session continues, but the old password can no longer renew it.
        set_password(realm, cluster, admin, user, Some(1)).await?;
        let sent = realm.history.now();
        clock::timeout_at(cluster.deadline(), guest.log_in(login)).await.ok()?.ok()?;
        let credentials = LoginCredentials::Stored { user: user.to_owned(), password: 0 };
        realm.record(AccessEvent::Login {
            client,
            broker,
            credentials,
            is_accepted: true,
            span: realm.history.since(sent),
        });
        return Some(());
    }

    set_password(realm, cluster, admin, user, None).await?;
    set_password(realm, cluster, admin, user, Some(rng.below(2))).await?;
    let session_end = Some(realm.history.now());
    if is_during_login {
        clock::timeout_at(cluster.deadline(), guest.step(&mut exchange)).await.ok()?.ok()?;
    }

    clock::sleep(CLOSED_WITHIN).await;
    let sent = realm.history.now();
    let request = MetadataRequest::default().with_topics(Some(vec![]));
    clock::timeout_at(cluster.deadline(), guest.call(1, request)).await.ok()?.ok()?;
    realm.record(AccessEvent::Served { client, broker, session_end, span: realm.history.since(sent) });
    Some(())
}

pub async fn set_password(
    realm: &Realm,
    cluster: &mut Cluster,
    admin: &Connection,
    user: &str,
    password: Option<u64>,
) -> Option<()> {
    let is_acked = changes::make(realm, cluster, admin, Rule::Password(user.to_owned()), password).await;
    if !is_acked {
        return None;
    }
    Some(())
}
