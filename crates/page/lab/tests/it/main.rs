//! The laboratory without a browser: the answers of its server, and the imports of its page.

#[path = "../support/mod.rs"]
mod support;

mod api;
mod imports;
mod members;
