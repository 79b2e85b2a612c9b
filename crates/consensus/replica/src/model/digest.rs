//! Digests of data models, for the [comparison](crate::comparison) of replicas.

use super::SharedMap;
use crate::machine::DigestTask;
use crate::map::{AnyView, MapError, ModelError, OrderedMap, StateMap, VisitWrite, WriteBatch, skip_removed};
use bytes::Bytes;
use siphasher::sip::SipHasher13;
use std::hash::Hasher;
use std::ops::ControlFlow;
use std::rc::Rc;

/// Number of entries in one step of a digest. Each KiB of a value counts as one more.
pub const DIGEST_STEP_ENTRIES: usize = 1_024;

/// The map as of one commit. It can only be read.
#[derive(Clone, Debug)]
pub struct FrozenMap {
    view: Rc<AnyView>,
    map: SharedMap,
}

impl FrozenMap {
    /// Freezes the last commit of `map`.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn of(mut map: SharedMap) -> Result<FrozenMap, MapError> {
        let view = Rc::new(map.engine_mut().view()?);
        Ok(FrozenMap { view, map })
    }

    /// Begins a digest of the pairs from `from` (inclusive) to `to` (exclusive).
    pub fn digest(&self, from: &[u8], to: &[u8]) -> DigestTask<ModelError> {
        self.digest_without(from, to, Vec::new())
    }

    /// Same as [`FrozenMap::digest`], without the keys that begin with one of `omitted`.
    pub fn digest_without(&self, from: &[u8], to: &[u8], omitted: Vec<Bytes>) -> DigestTask<ModelError> {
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
}

/// Combines digests into one, and computes them in turn.
pub fn chain_digests(mut tasks: Vec<DigestTask<ModelError>>) -> DigestTask<ModelError> {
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

impl OrderedMap for FrozenMap {
    type Error = MapError;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        self.map.engine().get_in_view(&self.view, key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), MapError> {
        self.scan_with_removed(from, to, &mut skip_removed(visit))
    }

    fn scan_with_removed(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitWrite<'_>,
    ) -> Result<(), MapError> {
        self.map.engine().scan_view(&self.view, from, &mut |key, value| match to {
            Some(to) if **key >= *to => ControlFlow::Break(()),
            _ => visit(key, value),
        })
    }

    fn commit(&mut self, _: WriteBatch) -> Result<(), MapError> {
        unreachable!("a digest only reads")
    }
}
