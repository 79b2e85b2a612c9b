//! Tells the build script of `synod-lab` where this crate's sources are, in published packages too.

fn main() {
    let folder = std::env::var("CARGO_MANIFEST_DIR").expect("cargo sets it");
    // Absolute, so that this runs again after the folder was moved together with its build results.
    println!("cargo::rerun-if-changed={folder}/build.rs");
    println!("cargo::metadata=sources={folder}/src");
}
