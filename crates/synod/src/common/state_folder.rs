//! The user's state folder: session tokens, and the endpoints of running demos.

use std::path::PathBuf;

/// Returns `$XDG_STATE_HOME/synod`, or else `~/.local/state/synod`. Returns `None` if neither variable is an
/// absolute path.
pub fn path() -> Option<PathBuf> {
    let absolute = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = absolute("XDG_STATE_HOME").or_else(|| Some(absolute("HOME")?.join(".local/state")));
    Some(state?.join("synod"))
}
