//! Integration tests of the replica through its public interface.

mod changes;
mod clients;
mod compaction;
mod crash_images;
mod damaged_logs;
mod damaged_majority;
mod disk;
mod founder;
mod healing;
mod host;
mod incarnations;
mod list;
mod long_steps;
mod lost_ends;
mod lost_vote;
mod network;
mod new_leader;
mod readiness;
mod rules;
mod salvage;
mod script;
mod snapshots;
mod upgrades;
