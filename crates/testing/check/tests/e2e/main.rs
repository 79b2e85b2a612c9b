//! Tests of the checker that need published histories, or programs in other languages.

mod recorded;
mod recorders;
