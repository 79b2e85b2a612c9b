//! HTTP for members, commands and the laboratory: clients for HTTP/1.1 and gRPC, and the check of a
//! request's origin.

pub mod client;
#[cfg(feature = "grpc")]
pub mod grpc;
pub mod origin;
