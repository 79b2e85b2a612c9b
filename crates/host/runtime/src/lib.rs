//! The event loop of a member, with its connections to other members.
//!
//! A [`Runtime`](runtime::Runtime) hosts one replica. Front ends use it only through its methods.
//!
//! A member logs with `tracing`. Its thread uses the subscriber of the thread that starts it, and stays in a
//! span `member` with the field `name`.

pub mod config;
pub mod draft;
mod error;
pub mod keys;
pub mod metrics;
pub mod os;
pub mod runtime;
pub mod task;
pub mod transport;
mod verify;
pub mod warnings;

pub use error::Error;
pub use synod_tls as tls;
pub use verify::{VerifiedLogs, verify_logs};
