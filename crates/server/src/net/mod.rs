//! Connections of clients: the gRPC and HTTP/1.1 servers, and their limits.
//!
//! This layer does not interpret requests.

mod authority;
mod call_counts;
mod caller;
mod counter;
mod gateway_permits;
pub(crate) mod grpc;
mod half_close;
pub(crate) mod http1;
mod limit_counts;
mod limits;
mod metered;
mod origin;
mod read_slots;

pub(crate) use caller::Caller;
pub(crate) use counter::Counter;
pub(crate) use limits::{Admitted, Charge, ClientConnection, Clients};
pub(crate) use metered::Metered;
pub(crate) use origin::policy;
pub(crate) use read_slots::ReadSlot;
