//! Source code that the essay quotes. The build script extracts it.

use serde::Serialize;

/// Functions of one file.
#[derive(Serialize)]
pub(crate) struct Excerpt {
    /// Name of the quotation, which may consist of several excerpts.
    name: &'static str,
    file: &'static str,
    code: &'static str,
}

pub(crate) const EXCERPTS: &[Excerpt] = include!(concat!(env!("OUT_DIR"), "/excerpts.rs"));
