//! The paths of etcd's JSON API, and the conversion between its JSON and protobuf.
//!
//! The conversion follows the compiled schema of `synod-store`. A new gRPC call needs only a line in
//! `routes.rs`.

mod convert;
mod routes;

pub use convert::{requests, response};
pub use prost_reflect::MethodDescriptor as Method;
pub use routes::{has, method};
