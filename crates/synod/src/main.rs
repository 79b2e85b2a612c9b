//! The program `synod`.

/// With 64 clients, a cluster does about 15 % more puts than with the allocator of glibc. The one of musl,
/// which static programs would use, is slower still.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    synod_launcher::maybe_run_helper().unwrap_or_else(synod::run)
}
