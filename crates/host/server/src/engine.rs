//! Access to the storage engine below a member's state.

use std::cell::{Ref, RefMut};
use synod_engine::FileMap;
use synod_service::Machine;

/// Access to the [`FileMap`] below a member's state. Drop a mutable guard before the state is read.
pub(crate) trait InFiles {
    fn files(&self) -> Ref<'_, FileMap>;
    fn files_mut(&mut self) -> RefMut<'_, FileMap>;
}

impl InFiles for Machine {
    fn files(&self) -> Ref<'_, FileMap> {
        Ref::map(self.map().engine(), |map| map.downcast_ref().expect("a member's state is in files"))
    }

    fn files_mut(&mut self) -> RefMut<'_, FileMap> {
        let engine = self.map_mut().engine_mut();
        RefMut::map(engine, |map| map.downcast_mut().expect("a member's state is in files"))
    }
}
