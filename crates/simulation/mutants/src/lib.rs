//! Protocols with well-known mistakes in them, for the laboratory's lessons.
//!
//! Protocol code carries no switches for bugs. This crate's build script copies a protocol's sources and
//! applies the textual patches of files in `bugs/`. [`plant`] selects one mistake. Without it, the copy
//! behaves like the real protocol. It runs wherever a [`ReplicatedLog`](synod_protocols::log::ReplicatedLog)
//! does.
//!
//! The other files in `bugs/` are for this crate's tests, which must find each of these mistakes. Those in
//! `service_bugs/` are mistakes outside the protocols, for the example of that name.

extern crate alloc;

pub mod patch;

use std::cell::Cell;

thread_local! {
    static PLANTED: Cell<&'static str> = const { Cell::new("") };
}

/// True on a thread that has planted this mistake. The copies of the protocols call it.
macro_rules! is_planted {
    ($mistake:literal) => {
        crate::is_planted($mistake)
    };
}

/// Enables one mistake of the protocols in this crate, on this thread, until the next call. `mistake` is the
/// name of its file in `bugs/`. An unknown name disables all.
pub fn plant(mistake: &'static str) {
    PLANTED.set(mistake);
}

fn is_planted(mistake: &str) -> bool {
    PLANTED.get() == mistake
}

include!(concat!(env!("OUT_DIR"), "/lessons.rs"));
