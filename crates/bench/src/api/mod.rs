//! The APIs of the load generator. Each is a [`Protocol`]: one connection without I/O.
//!
//! An API whose responses keep the order of its requests needs only a [`pipeline::Codec`].

mod consul;
mod http1;
mod keyspace;
mod pipeline;
mod zookeeper;

use crate::connection::{Connection, Protocol};
use crate::options::Api;
use pipeline::Pipeline;

/// Creates a connection to the server `authority`. `is_secure` is true with TLS.
pub(crate) fn connect(api: Api, authority: &str, is_secure: bool) -> Box<dyn Protocol> {
    match api {
        Api::Etcd => Box::new(Connection::new(authority, 1, is_secure)),
        Api::Consul => Box::new(Pipeline::new(Box::new(consul::Consul { host: authority.to_owned() }))),
        Api::Keyspace => Box::new(Pipeline::new(Box::new(keyspace::Keyspace::new(authority)))),
        Api::ZooKeeper => Box::new(Pipeline::new(Box::new(zookeeper::ZooKeeper::default()))),
    }
}
