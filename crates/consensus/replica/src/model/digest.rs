//! Digests of data models, for the [comparison](crate::comparison) of replicas.

use crate::machine::DigestTask;
use crate::map::{ModelError, OrderedMap, Spawned, View};
use bytes::Bytes;
use siphasher::sip::SipHasher13;
use std::hash::Hasher;
use std::ops::ControlFlow;
use std::task::Poll;

/// Number of entries in one step of a digest. Each KiB of a value counts as one more.
pub const DIGEST_STEP_ENTRIES: usize = 1_024;

/// A [`DigestTask`] that reads only a view, so that it can run on another thread.
pub type Digest = Box<dyn FnMut() -> Result<Option<u64>, ModelError> + Send>;

impl View {
    /// Begins a digest of the pairs from `from` (inclusive) to `to` (exclusive).
    pub fn digest(&self, from: &[u8], to: &[u8]) -> Digest {
        self.digest_without(from, to, Vec::new())
    }

    /// Same as [`View::digest`], without the keys that begin with one of `omitted`.
    pub fn digest_without(&self, from: &[u8], to: &[u8], omitted: Vec<Bytes>) -> Digest {
        let map = self.clone();
        let mut from = from.to_vec();
        let to = to.to_vec();
        let mut hasher = SipHasher13::new();
        Box::new(move || {
            let mut entries = 0;
            let mut next = None;
            let mut visit = |key: &Bytes, value: Option<&Bytes>| {
                if entries >= DIGEST_STEP_ENTRIES {
                    next = Some(key.to_vec());
                    return ControlFlow::Break(());
                }
                entries += 1 + value.map_or(0, Bytes::len) / 1_024;
                if let Some(value) = value.filter(|_| !omitted.iter().any(|prefix| key.starts_with(prefix))) {
                    for field in [key, value] {
                        hasher.write(&(field.len() as u64).to_le_bytes());
                        hasher.write(field);
                    }
                }
                ControlFlow::Continue(())
            };
            map.scan_with_removed(&from, Some(&to), &mut visit).map_err(ModelError::Map)?;
            let Some(next) = next else { return Ok(Some(hasher.finish())) };
            from = next;
            Ok(None)
        })
    }

    /// Runs a digest [in the background](View::spawn). Each call of the task begins at most one step, so its
    /// caller still sets the pace.
    pub fn spawn_digest(self, digest: Digest) -> DigestTask<ModelError> {
        let spawn = move |mut digest: Digest| self.spawn(move || (digest(), digest));
        let mut step: Spawned<_> = spawn(digest);
        Box::new(move || {
            let Poll::Ready((result, digest)) = step.poll().map_err(ModelError::Map)? else {
                return Ok(None);
            };
            if result == Ok(None) {
                step = spawn(digest);
            }
            result
        })
    }
}

/// Combines digests into one, and computes them in turn.
pub fn chain_digests(mut tasks: Vec<Digest>) -> Digest {
    let mut hasher = SipHasher13::new();
    Box::new(move || {
        while let Some(task) = tasks.last_mut() {
            let Some(digest) = task()? else { return Ok(None) };
            hasher.write(&digest.to_le_bytes());
            tasks.pop();
        }
        Ok(Some(hasher.finish()))
    })
}
