//! Plants well-known bugs in copies of the protocols. The protocols' golden scripts and random runs must find
//! them, and the simulator must find some of Raft's.
//!
//! The copy of a protocol contains all of its bugs (see `build.rs`), so the copy and its test driver are
//! compiled once. A test plants one bug in its own thread.
//!
//! The maximum number of seeds is a few times the number that was needed when the test was written. A driver
//! that no longer detects a bug therefore fails, but a change of the random numbers does not. `--
//! --nocapture` prints the seed or script that found each bug.

// The protocols' own tests use all functions of these shared drivers.
#![allow(unreachable_pub, dead_code)]

extern crate alloc;

/// True in a test that has planted this bug. The copies of the protocols call it.
macro_rules! is_planted {
    ($bug:literal) => {
        crate::finder::is_planted($bug)
    };
}

/// Creates one test for each bug of a protocol, and one that checks that the list is complete.
macro_rules! planted {
    ($protocol:ident { $($(#[$attribute:meta])* $bug:ident: $finder:expr,)* }) => {
        $(
            #[test]
            $(#[$attribute])*
            fn $bug() {
                crate::finder::find(stringify!($bug), $finder);
            }
        )*

        #[test]
        fn every_bug_is_looked_for() {
            let names = [$(stringify!($bug)),*];
            for (bug, about) in crate::copies::$protocol::BUGS {
                assert!(names.contains(bug), "{bug}: nobody looks for it: {about}");
            }
        }
    };
}

/// For each protocol: its copy `subject`, and `BUGS`, the name and description of each bug.
mod copies {
    include!(concat!(env!("OUT_DIR"), "/planted.rs"));
}

mod commit;
#[path = "../../../../consensus/protocols/tests/driver/mod.rs"]
mod driver;
mod finder;
mod proved;
mod replicated_log;
mod saga;
mod shrink;
mod simulated;
mod weak;
