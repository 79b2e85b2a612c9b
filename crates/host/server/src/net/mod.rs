//! Connections of clients: the gRPC and HTTP/1.1 servers, and their limits.
//!
//! This layer does not interpret requests.

mod authority;
mod call_counts;
mod caller;
mod connections;
mod conversion;
mod counter;
mod executor;
pub(crate) mod grpc;
mod half_close;
pub(crate) mod http1;
mod limit_counts;
mod memory;
mod metered;
pub(crate) mod multiplex;
mod origin;
mod upload;

pub(crate) use caller::Caller;
pub(crate) use connections::{Admitted, ClientConnection, Clients};
pub(crate) use conversion::{JSON_COPIES, convert_elsewhere};
pub(crate) use counter::Counter;
pub(crate) use executor::Executor;
pub(crate) use memory::{Account, CALL_BYTES, Charge, PIECE_BYTES, ROOM_PAUSE, WATCHER_BYTES, out_of_memory};
pub(crate) use metered::Metered;
pub(crate) use origin::policy;
pub(crate) use upload::Upload;
