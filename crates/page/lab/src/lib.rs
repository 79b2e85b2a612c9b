//! The laboratory: a web page that visualizes clusters, and its server.
//!
//! The page displays a trace: it sends a simulation script, receives the header of the run, and loads its
//! events in windows. It can also show a live cluster ([`LiveCluster`]).
//!
//! The server listens on loopback only and serves only its own page. To prevent DNS rebinding, it checks the
//! `Host` header of each request against the names of this machine. To prevent cross-site requests, it checks
//! the `Origin` header of each request that changes something.

mod api;
mod excerpts;
mod flp;
pub mod lessons;
mod runs;
mod timestamps;
mod trace;
mod transfer;
mod verdicts;

#[cfg(feature = "server")]
mod assets;
#[cfg(feature = "server")]
mod export;
#[cfg(feature = "server")]
mod server;

pub use api::{Answer, Api};
pub use lessons::LESSONS;
pub use runs::{
    CACHE_BYTES_MAX, CACHE_RUNS_MAX, Observer, RUN_BYTES_MAX, RUN_TIME_MAX, ScriptError, simulate,
};
pub use trace::{TRACE_BYTES_MAX, TRACE_VERSION, Trace, TraceError, WINDOW_EVENTS_MAX};
pub use verdicts::{Clock, HISTORY_BYTES_MAX, OPERATIONS_DRAWN_MAX};

#[cfg(feature = "server")]
pub use export::{EXPORT_BYTES_MAX, ExportError, export};
#[cfg(feature = "server")]
pub use server::{
    ActionError, BoundLab, LIVE_BYTES_MAX, LIVE_EVENTS_MAX, LIVE_LAG_MAX, Lab, LabError, LiveAction,
    LiveCluster, LiveDescription, LiveHistory, LiveNode, LiveVerb, OPERATIONS_KEPT_MAX, RUNS_AT_ONCE_MAX,
    SCRIPT_BYTES_MAX,
};
