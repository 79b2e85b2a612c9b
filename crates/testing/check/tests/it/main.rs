//! Integration tests of the checker. They are one program, because each program takes a minute to build.

mod common;

mod coordination;
mod custom;
mod delivery;
mod explained;
mod format;
mod importers;
mod levels;
mod limits;
mod maelstrom;
mod objects;
mod odd;
mod oracle;
mod paused;
mod planted;
mod report;
mod threads;
mod verdicts;
