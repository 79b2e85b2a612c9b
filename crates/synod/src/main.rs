//! The program `synod`.

use synod_allocator as _;

fn main() -> std::process::ExitCode {
    synod::run()
}
