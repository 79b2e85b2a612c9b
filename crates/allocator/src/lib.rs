//! The memory allocator of the program `synod`.
//!
//! Every allocation passes through functions that are compiled with this crate. It is separate so that they
//! are optimised, although the profile `release` does not optimise the command line.

/// With 64 clients, a cluster does about 15 % more puts than with the allocator of glibc. The one of musl,
/// which static programs would use, is slower still.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
