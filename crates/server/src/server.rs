//! A member that serves the etcd v3 API and the HTTP API: start and stop.

use crate::etcd::Calls;
use crate::listener::ClientPort;
use std::io::{self, Write};
use std::net::SocketAddr;
use synod_runtime::base::{Config, Error, LogMessage, raise_file_limit};
use synod_runtime::runtime::{Log, Running, Stop};

/// A running member that serves the etcd v3 API. Dropping it stops the member like [`Server::stop`].
#[derive(Debug)]
pub struct Server {
    running: Running,
    clients: SocketAddr,
}

impl Server {
    /// Starts a member on its own thread. It writes its log messages to standard error, and waits while that
    /// is blocked. [`Server::start_with_log`] can avoid this.
    ///
    /// Raises this process's limit of open files, as far as the system allows.
    ///
    /// # Errors
    /// The reason why the member did not start, with a recommendation.
    pub fn start(config: Config) -> Result<Server, Error> {
        let name = config.name.clone();
        // Unlike `eprintln`, this does not panic if standard error was closed.
        Self::start_with_log(config, move |message| drop(writeln!(io::stderr(), "{name}: {message}")))
    }

    /// Starts a member like [`Server::start`], and sends its log messages to `log`.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub fn start_with_log(
        config: Config,
        log: impl Fn(&LogMessage<'_>) + Send + 'static,
    ) -> Result<Server, Error> {
        Self::begin(config, Box::new(log))
    }

    fn begin(config: Config, log: Log) -> Result<Server, Error> {
        raise_file_limit(config.client_connections_max);
        let running = Running::begin(config, log, |config| (Calls::new(config), ClientPort))?;
        let clients = running.addresses.clients.expect("the API has an address");
        Ok(Server { running, clients })
    }

    /// Returns the listen address for clients.
    pub fn client_address(&self) -> SocketAddr {
        self.clients
    }

    /// Returns the listen address for peers.
    pub fn peer_address(&self) -> SocketAddr {
        self.running.addresses.peers
    }

    /// Returns a handle that can stop the member from any thread.
    pub fn stop_handle(&self) -> Stop {
        self.running.stop_handle()
    }

    /// True if the member is running.
    pub fn is_running(&self) -> bool {
        self.running.is_running()
    }

    /// Waits until the member stops.
    ///
    /// # Errors
    /// The reason for the stop, if it was not requested.
    pub fn wait(mut self) -> Result<(), Error> {
        self.running.join()
    }

    /// Stops the member. Waiting clients are told, and no acknowledged write is lost.
    ///
    /// # Errors
    /// The reason, if the member had already stopped because of an error.
    pub fn stop(mut self) -> Result<(), Error> {
        self.running.stop_handle().stop();
        self.running.join()
    }
}
