//! The front ends of Consul's HTTP API and DNS. [`synod_service::member::consul`] makes the decisions.

pub(crate) mod datagrams;
pub(crate) mod dns;
mod encoding;
mod lists;
mod requests;

pub(crate) use requests::{answer, authorization, check_namespace, redirect, reply_of, response};
