//! Lists the files of `web/` for `include_str!`, so that a new view needs no change of Rust code.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=web");
    let mut entries = Vec::new();
    let mut folders = vec![PathBuf::from("web")];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            let kind = match path.extension().and_then(|extension| extension.to_str()) {
                Some("html") => "text/html; charset=utf-8",
                Some("css") => "text/css; charset=utf-8",
                Some("js") => "text/javascript; charset=utf-8",
                Some("svg") => "image/svg+xml",
                _ => {
                    folders.extend(path.is_dir().then_some(path));
                    continue;
                }
            };
            let name = path.strip_prefix("web").expect("it is in there").display();
            let text = format!(r#"include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/web/{name}"))"#);
            entries.push(format!("(\"{name}\", \"{kind}\", {text}),\n"));
        }
    }
    entries.sort();
    let out = env::var_os("OUT_DIR").expect("Cargo sets it");
    fs::write(Path::new(&out).join("files.rs"), format!("&[{}]", entries.concat()))
}
