//! Prefixes for the keys of benchmarks and tests.

use std::hash::{BuildHasher, Hasher, RandomState};

/// Returns a random prefix for the keys of one run, so that a cleanup deletes only the run's own keys. It is
/// `beginning`, 8 hexadecimal digits and a slash.
pub fn random_prefix(beginning: &str) -> String {
    let random = RandomState::new().build_hasher().finish();
    format!("{beginning}{:08x}/", random as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_prefixes_differ_and_have_one_length() {
        let one = random_prefix("sb-");
        let other = random_prefix("sb-");
        assert_ne!(one, other);
        assert_eq!((one.len(), other.len()), (12, 12), "{one} {other}");
    }
}
