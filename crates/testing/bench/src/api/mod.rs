//! The APIs of the load generator. Each is a [`Protocol`]: one connection without I/O.
//!
//! An API whose responses keep the order of its requests needs only a [`pipeline::Codec`].

mod consul;
mod http1;
mod keyspace;
mod pipeline;
mod zookeeper;

use crate::connection::{Connection, Protocol};
use crate::options::{Api, Options};
use pipeline::Pipeline;

/// Creates a connection to the server `authority`. `is_secure` is true with TLS.
pub(crate) fn connect(options: &Options, authority: &str, is_secure: bool) -> Box<dyn Protocol> {
    let credential = options.credential.as_ref();
    let headers = http1::common_headers(authority, credential);
    match options.api {
        Api::Etcd => Box::new(Connection::new(authority, 1, is_secure).with_credential(credential)),
        Api::Consul => Box::new(Pipeline::new(Box::new(consul::Consul { headers }))),
        Api::Keyspace => Box::new(Pipeline::new(Box::new(keyspace::Keyspace::new(headers)))),
        Api::ZooKeeper => Box::new(Pipeline::new(Box::new(zookeeper::ZooKeeper::new(credential.cloned())))),
    }
}
