//! Verification of a stopped member's data directory.

use std::path::Path;
use synod_engine::Verified;
use synod_runtime::{Error, verify_logs};
use synod_storage::state;

/// Reads all files of a data directory, and compares them with their checksums. Changes nothing. Calls
/// `progress` with the bytes of the state that are done, and their total.
///
/// An intact but old copy of the directory, or of its state, has no problems. The member's start finds it.
///
/// # Errors
/// The directory is in use, has another format, or cannot be read. Damage is not an error.
pub fn verify_directory(data_dir: &Path, progress: &mut dyn FnMut(u64, u64)) -> Result<Verified, Error> {
    let unusable = |why: String| Error::Directory { path: data_dir.to_owned(), why };
    if !data_dir.join("IDENTITY").exists() {
        return Err(unusable(
            "it has no file IDENTITY: name the directory of `synod serve --data-dir`".into(),
        ));
    }
    let _lock = synod_storage::lock(data_dir)?;
    if synod_storage::is_embedded(data_dir) {
        return Err(unusable(
            "it belongs to an embedded replica, which checks its files at each start".into(),
        ));
    }
    let logs = verify_logs(data_dir)?;
    let mut state =
        state::verify(&data_dir.join("state"), progress).map_err(|error| unusable(error.to_string()))?;
    if state.files == 0 {
        state.problems.push("state: the directory is empty or missing".to_owned());
    }
    Ok(Verified {
        files: logs.files + state.files,
        bytes: logs.bytes + state.bytes,
        problems: [logs.problems, state.problems].concat(),
    })
}
