//! Clients for HTTP/1.1 and gRPC, which members, commands and libraries share.

#[cfg(feature = "grpc")]
pub mod grpc;
pub mod http1;
pub mod tcp;
