//! Load generator for etcd v3 endpoints, and for the other APIs of [`Api`].
//!
//! It often runs on the same machine as the servers and takes CPU time from them. So all clients are tasks on
//! one thread, and the report shows their CPU time per call.
//!
//! The load is a closed loop: each connection keeps a fixed number of calls in progress, and starts a new one
//! when one ends. So the load never exceeds the system's capacity, and latencies do not include the queueing
//! that an open loop would show.
//!
//! If a member crashes, hangs or closes its connections, the run continues. Its connections move to the next
//! endpoint, calls in progress count as unknown, and the report shows the longest time without a successful
//! put.
//!
//! ```no_run
//! use synod_bench::{Options, run, standard_rows};
//!
//! let options = Options { endpoints: vec!["127.0.0.1:2379".into()], ..Options::default() };
//! for row in standard_rows() {
//!     println!("{}", run(&options.with_row(row), &mut |_| {})?);
//! }
//! # Ok::<(), synod_bench::Error>(())
//! ```

mod api;
mod client;
mod driver;
mod endpoint;
mod failure;
mod histogram;
mod options;
mod report;
mod request;
mod stats;
mod usage;

pub use driver::{Phase, Progress, run};
pub use histogram::Histogram;
pub use options::{
    Api, CLIENTS_MAX, Credential, KEY_BYTES_MAX, Limit, Mix, OUTSTANDING_MAX, Options, Row, Tls,
    VALUE_BYTES_MAX, standard_rows,
};
pub use report::{ErrorCount, Gap, Latency, Member, Report, Servers, Table};
pub use request::Operation;
pub use usage::Usage;

/// Reason why a run failed to start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An option is out of range.
    #[error("{option}: {problem}")]
    BadOption {
        /// Name of the field in [`Options`].
        option: &'static str,
        /// The problem, and the valid range.
        problem: String,
    },
    /// A process in `server_pids` does not exist, or its usage may not be read.
    #[error(
        "server_pids: cannot read the resource usage of process {0}: check that it exists and belongs to \
        this user"
    )]
    NoProcess(u32),
    /// No endpoint could be reached.
    #[error("no endpoint answered within {seconds} s; last error: {last}")]
    NoEndpoint {
        /// Duration of the attempts in seconds.
        seconds: u64,
        /// Error of the last attempt.
        last: String,
    },
    /// A required system call failed.
    #[error("a system call failed: {0}")]
    System(#[from] std::io::Error),
}
