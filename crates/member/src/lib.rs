//! The lower layers of [`synod-server`](https://docs.rs/synod-server): everything that a gRPC call passes
//! through.
//!
//! Use that crate instead. This one has no stable interface. It is separate so that a first build need not
//! optimise the HTTP API and transactions.
//!
//! Each module imports only those before it: [`base`], [`disk`], [`transport`], [`member`], [`store`],
//! [`port`].

#![expect(missing_docs, reason = "most items are public only for synod-server, and have clear names")]

#[warn(missing_docs)]
pub mod base;
pub mod disk;
pub mod member;
pub mod port;
pub mod store;
pub mod transport;
