//! The operating system: clock, memory, ports, sockets and threads.

pub mod clock;
mod descriptors;
mod memory;
mod ports;
mod silence;
mod threads;

pub use descriptors::descriptors;
pub use memory::resident_bytes;
pub use ports::local_addresses;
pub use silence::close_when_silent;
pub(crate) use silence::close_when_stuck;
pub use threads::{ThreadTimes, thread_times};
