//! Paths of nodes.

use synod_replica::map::MAP_KEY_BYTES_MAX;

/// Maximum length of a path, in bytes. A longer one is a bad argument. Keys of the map add up to 15 bytes.
pub(crate) const PATH_BYTES_MAX: usize = MAP_KEY_BYTES_MAX - 15;

pub(crate) const ROOT: &str = "/";
pub(crate) const SYSTEM: &str = "/zookeeper";
pub(crate) const CONFIG: &str = "/zookeeper/config";
pub(crate) const QUOTA: &str = "/zookeeper/quota";
/// The nodes that every tree has. They cannot be deleted.
pub(crate) const BUILT_IN: [&str; 4] = [ROOT, SYSTEM, CONFIG, QUOTA];

/// True if a node may have this path.
pub(crate) fn is_valid(path: &str) -> bool {
    let is_name = |name: &str| !matches!(name, "" | "." | "..");
    let is_refused =
        |c| matches!(c, '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..);
    path.len() <= PATH_BYTES_MAX
        && path.strip_prefix('/').is_some_and(|rest| rest.is_empty() || rest.split('/').all(is_name))
        && !path.contains(is_refused)
}

/// Splits a path into its parent and its name. The root has no parent.
pub(crate) fn split(path: &str) -> Option<(&str, &str)> {
    let (parent, name) = path.rsplit_once('/').filter(|_| path != ROOT)?;
    Some((if parent.is_empty() { ROOT } else { parent }, name))
}

pub(crate) fn parent(path: &str) -> Option<&str> {
    split(path).map(|(parent, _)| parent)
}

/// True if `path` is `root`, or below it.
pub fn is_within(path: &str, root: &str) -> bool {
    path.strip_prefix(root).is_some_and(|rest| root == ROOT || rest.is_empty() || rest.starts_with('/'))
}
