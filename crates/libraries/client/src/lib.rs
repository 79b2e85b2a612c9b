#![doc = include_str!("../README.md")]

mod client;
mod commit;
mod config;
mod error;
mod keyspace;
mod lock;
mod mirror;
mod order;
mod pending;
pub mod plan;
mod pool;
mod request;
mod saga;
pub mod testing;
mod transaction;
mod watch;

pub use client::Client;
pub use config::{Config, Login};
pub use error::{EndpointFailure, Error, Result};
pub use http::Method;
pub use keyspace::{Keyspace, Siblings};
pub use lock::{Claim, Holder, Lock, LockOptions};
pub use order::Order;
pub use pending::Pending;
pub use plan::Saga;
pub use request::{Request, new_key, segment};
pub use saga::SagaFilter;
pub use synod_api::Text;
pub use synod_api::error::ErrorCode;
pub use synod_api::keyspaces::Consistency;
pub use synod_api::lease::Standing;
pub use synod_api::locks::LockMode;
pub use synod_api::sagas::{Saga as SagaStatus, SagaState, StepState, StepStatus};
pub use synod_api::transactions::{Operation, Statement};
pub use synod_tls::ClientFiles;
pub use transaction::Transaction;
