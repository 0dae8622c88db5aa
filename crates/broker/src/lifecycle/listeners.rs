//! The listeners for clients during startup. They open last, unless the node [waits for an upgrade](super::upgrade).

use std::{mem, net::SocketAddr, sync::Arc};

use norn_config::Config;
use norn_env::{
    net::Port,
    task::{self, Handle},
};
use norn_node::error::BrokerError;

use crate::{
    api::Context,
    server::{self, Acceptor},
};

pub(super) struct Listeners {
    /// The ports that refuse connections so far.
    ports: Vec<Port>,
    /// The open ports, whose connections wait in the backlog.
    acceptors: Vec<Acceptor>,
    /// The task that accepts connections before the end of startup.
    early: Option<Handle<()>>,
    /// The names and addresses of the open listeners.
    pub addresses: Vec<(String, SocketAddr)>,
}

impl Listeners {
    pub fn new(ports: Vec<Port>) -> Listeners {
        Listeners { ports, acceptors: vec![], early: None, addresses: vec![] }
    }

    /// Opens the ports, unless they are open.
    pub fn listen(&mut self, config: &Config) -> Result<(), BrokerError> {
        for acceptor in server::listen(&config.listeners, mem::take(&mut self.ports))? {
            self.addresses.push((acceptor.name().to_owned(), acceptor.local_addr()));
            self.acceptors.push(acceptor);
        }
        Ok(())
    }

    /// Accepts connections while startup continues.
    pub fn accept_early(&mut self, ctx: &Arc<Context>) -> Result<(), BrokerError> {
        self.listen(&ctx.config)?;
        let serving = server::run_all(mem::take(&mut self.acceptors), ctx.clone());
        self.early = Some(task::spawn("early listeners", serving));
        Ok(())
    }

    /// Accepts connections until shutdown, or until a listener ends.
    pub async fn run(self, ctx: Arc<Context>) {
        match self.early {
            Some(early) => {
                let _ended = task::idle(|| "the end of the listeners".into(), early).await;
            }
            None => server::run_all(self.acceptors, ctx).await,
        }
    }
}
