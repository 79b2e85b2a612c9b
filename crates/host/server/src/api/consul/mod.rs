//! The front ends of Consul's HTTP API and DNS. [`synod_service::member::consul`] makes the decisions.

pub(crate) mod datagrams;
pub(crate) mod dns;
mod encoding;
mod requests;

pub(crate) use requests::{answer, authorization, redirect, reply_of, response};
