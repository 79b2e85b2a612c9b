//! Search for one order of all operations: linearizability and sequential consistency of any object.

mod contradiction;
mod just_in_time;
pub(crate) mod limits;
pub mod linearizable;
mod minimise;
mod parts;
pub(crate) mod sequential;
mod typed;
