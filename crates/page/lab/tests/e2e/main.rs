//! The page in a real browser.

#[path = "../support/mod.rs"]
mod support;

mod cap;
mod course;
mod figures;
mod flp;
mod page;
mod pages;
mod reading;
mod regressions;
mod transfer;
mod verdicts;
