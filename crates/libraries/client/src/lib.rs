#![doc = include_str!("../README.md")]

mod client;
mod config;
mod error;
mod keyspace;
mod lock;
mod pool;
mod request;
mod saga;
mod transaction;

pub use client::Client;
pub use config::{Config, Login};
pub use error::{EndpointFailure, Error, Result};
pub use http::Method;
pub use keyspace::{Keyspace, Scan, Siblings};
pub use lock::{Lock, LockOptions};
pub use request::{Request, new_key, segment};
pub use saga::Saga;
pub use synod_api as api;
pub use synod_api::Text;
pub use synod_api::keyspaces::Consistency;
pub use synod_tls::ClientFiles;
pub use transaction::{ORDER_MARKERS, Transaction};
