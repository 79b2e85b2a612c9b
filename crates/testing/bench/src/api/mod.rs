//! The APIs of the load generator. Each module turns a [`Request`] into a call of its API.

mod consul;
mod etcd;
mod http1;
mod keyspace;
mod zookeeper;

use std::io;

use crate::endpoint::Endpoint;
use crate::failure::Outcome;
use crate::options::{Api, Options};
use crate::request::Request;

/// A connection for any number of concurrent calls. Dropping it closes it.
pub(crate) enum Connection {
    Etcd(synod_http_client::grpc::Connection),
    Consul(http1::Connection),
    Keyspace(http1::Connection),
    ZooKeeper(zookeeper::Connection),
}

impl Connection {
    /// Connects, and waits until the server has answered a first message. Has no timeout.
    pub(crate) async fn open(endpoint: &Endpoint, options: &Options) -> io::Result<Self> {
        let credential = options.credential.as_ref();
        Ok(match options.api {
            Api::Etcd => Self::Etcd(etcd::connect(endpoint, credential).await?),
            Api::Consul => Self::Consul(consul::connect(endpoint, credential).await?),
            Api::Keyspace => Self::Keyspace(keyspace::connect(endpoint, credential).await?),
            Api::ZooKeeper => Self::ZooKeeper(zookeeper::Connection::open(endpoint, credential).await?),
        })
    }

    /// Sends a request and waits for its response. Has no timeout.
    pub(crate) async fn call(&self, request: Request) -> Outcome {
        match self {
            Self::Etcd(connection) => etcd::call(connection, request).await,
            Self::Consul(connection) => consul::call(connection, request).await,
            Self::Keyspace(connection) => keyspace::call(connection, request).await,
            Self::ZooKeeper(connection) => connection.call(request).await,
        }
    }
}
