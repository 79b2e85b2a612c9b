//! The page in a real browser.

#[path = "../support/mod.rs"]
mod support;

mod essay;
mod figures;
mod flp;
mod links;
mod page;
mod pages;
mod play;
mod regressions;
mod schedules;
mod transfer;
mod variations;
mod verdicts;
