//! The six use cases.

mod cache;
mod leader_election;
mod lock;
mod name_service;
mod social_feed;
mod unique_name;

use std::process::ExitCode;

/// Name of a story on the command line, and the function that runs it.
type Story = (&'static str, fn() -> ExitCode);

pub const ALL: [Story; 6] = [
    ("unique_name", unique_name::run),
    ("leader_election", leader_election::run),
    ("lock", lock::run),
    ("name_service", name_service::run),
    ("cache", cache::run),
    ("social_feed", social_feed::run),
];
