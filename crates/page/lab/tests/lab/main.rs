//! Tests of the laboratory from outside: its server's answers, and its page in a real browser.

mod api;
mod cap;
mod course;
mod figures;
mod flp;
mod host;
mod imports;
mod members;
mod page;
mod pages;
mod reading;
mod regressions;
mod transfer;
mod verdicts;
