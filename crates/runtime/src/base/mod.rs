//! Shared by all other layers: configuration, errors, clock, keys, TLS, addresses, limits, text conversion.

pub mod clock;
mod config;
mod error;
mod files;
pub mod keys;
mod log;
mod memory;
mod metrics;
mod ports;
mod retention;
mod settings;
mod silence;
mod task;
pub mod text;
mod threads;
pub mod tls;

pub use config::{
    Config, MEMBERS_MAX, MemberAddress, NAME_BYTES_MAX, PROTOCOLS, REQUEST_BYTES_MAX_MAX, Start,
    check_advertised, parse_duration, parse_size,
};
pub use error::Error;
pub(crate) use files::evict_from_cache;
pub use files::{file_limit, raise_file_limit};
pub(crate) use log::AuditBudget;
pub use log::{AUDIT_PERIOD, Audit, AuditKind, Level, LogMessage};
pub use memory::resident_bytes;
pub(crate) use metrics::Histogram;
pub use metrics::{MetricType, Metrics};
pub use ports::local_addresses;
pub use retention::{CompactionMode, Retention};
pub use settings::Settings;
pub use silence::close_when_silent;
pub(crate) use silence::close_when_stuck;
pub use task::spawn_local;
pub(crate) use task::{lock, run_others};
pub(crate) use threads::{LOG_THREAD, STATE_THREAD};
pub use threads::{ThreadTimes, thread_times};
