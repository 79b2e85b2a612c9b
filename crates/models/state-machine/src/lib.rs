//! A program's own state machine, with typed commands, request ids and rolling upgrades.
//!
//! A program implements [`StateMachine`]. [`Application`] decodes the log's entries for it, deduplicates them
//! by [`RequestId`], and refuses commands that some member would not understand. The library `synod-embed`
//! runs it on real machines, and `synod-sim` under faults.

mod application;
mod encoding;
mod entry;
mod machine;
mod request_ids;
mod versions;

pub use application::{Application, ApplicationError, Execution};
pub use encoding::{Digest, EncodingError};
pub use entry::{entry, open_entry};
pub use machine::StateMachine;
pub use request_ids::{InvalidRequestId, REQUESTS_REMEMBERED_MAX, RESPONSE_BYTES_REMEMBERED_MAX, RequestId};
pub use versions::Version;

#[cfg(test)]
mod tests;
