//! A member never protects the data less than its cluster did, unless it is told to.
//!
//! TLS options are local to a member, so a command line that lacks them would serve all data in plain text.
//! A member therefore names its [protections](Config::protections) when it admits a blank data directory, and
//! records them in its own. A start that lacks one of them is refused.

use crate::Error;
use crate::config::Config;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;
use synod_storage::sync_directory;

/// The file with the protections of the last start, one on each line. It is missing if there were none.
const FILE: &str = "PROTECTION";

/// Checks that a member has all of these protections. `whose` describes their origin, for the error.
pub(super) fn require(config: &Config, protections: &[String], whose: &str) -> Result<(), Error> {
    let missing = protections.iter().filter(|name| !config.protections.contains(name));
    let missing = Vec::from_iter(missing.map(|name| format!("--{name}"))).join(", ");
    if missing.is_empty() {
        return Ok(());
    }
    if config.allows_weaker_tls {
        tracing::warn!("protects the data less than {whose}, because it lacks {missing}");
        return Ok(());
    }
    Err(Error::Config(vec![format!(
        "this member would protect the data less than {whose}, because it lacks {missing}. Start it again \
         with the same TLS options. Only if you mean to give them up, add --allow-weaker-tls"
    )]))
}

/// Checks a start against the last one in the same data directory, and records it for the next.
pub(super) fn keep(config: &Config) -> Result<(), Error> {
    let failed = |error: io::Error| Error::Directory {
        path: config.data_dir.clone(),
        why: format!("its file {FILE} cannot be used ({error}): check its disk and its permissions"),
    };
    let text = match fs::read(config.data_dir.join(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        text => text.map_err(failed)?,
    };
    let last = Vec::from_iter(String::from_utf8_lossy(&text).lines().map(str::to_owned));
    require(config, &last, "before")?;
    if last != config.protections {
        record_protections(&config.data_dir, &config.protections).map_err(failed)?;
    }
    Ok(())
}

/// Records the protections that the next start in a data directory must have.
///
/// # Errors
/// The file cannot be written.
pub fn record_protections(directory: &Path, protections: &[String]) -> io::Result<()> {
    let draft = directory.join(FILE).with_extension("new");
    let mut file = File::create(&draft)?;
    protections.iter().try_for_each(|name| writeln!(file, "{name}"))?;
    file.sync_all()?;
    fs::rename(draft, directory.join(FILE))?;
    sync_directory(directory)
}
