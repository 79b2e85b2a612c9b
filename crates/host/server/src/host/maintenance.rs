//! The effects of the member's background work: measurements of the disk, and requests to the state engine.

use super::{Completer, Runtime, backups};
use crate::engine::InFiles;
use std::path::Path;
use std::rc::Rc;
use synod_engine::{FlushSlot, StateError};
use synod_replica::disk_space::DiskSpace;
use synod_runtime::Error;
use synod_runtime::task::run_blocking;
use synod_service::Machine;
use synod_service::member::maintenance::{Effect, StorageStatus};
use synod_service::member::members::is_learner;
use synod_service::member::space::Measurement;

pub(super) fn start(member: &Rc<Runtime>, effect: Effect, done: Completer) {
    let member = Rc::clone(member);
    match effect {
        Effect::MeasureDisk(ticket) => done.spawn(ticket, async move { measure(&member).await }),
        Effect::PollStorage { flushes, is_short, ticket } => match poll_storage(&member, flushes, is_short) {
            Ok(status) => done.complete(ticket, status),
            Err(why) => member.fail(Error::Fatal(format!("the state cannot be stored: {why}"))),
        },
        Effect::FindBackup(ticket) => done.spawn(ticket, async move { backups::newest(&member).await }),
        Effect::SaveBackup { time, ticket } => {
            done.spawn(ticket, async move { backups::add(&member, time).await })
        }
    }
}

/// Updates a measurement with one system call.
pub(super) fn disk_space(directory: &Path, state: &Machine, measured: &Measurement) -> DiskSpace {
    let Ok((free, _)) = synod_storage::free_and_total(directory) else { return measured.space };
    let growth = memory_bytes(state).saturating_sub(measured.memory_bytes);
    let space = measured.space.with_free(free);
    DiskSpace { needed: space.needed.saturating_add(2 * growth), ..space }
}

/// Also updates the member's turn for storing the state, because the voters may change.
async fn measure(member: &Runtime) -> Option<Measurement> {
    let voters =
        member.members().into_iter().filter(|member| !is_learner(member.part)).map(|member| member.id);
    member.state().files().set_flush_slot(FlushSlot::of(member.id, voters.collect()));

    let memory_bytes = memory_bytes(&member.state());
    let unstored = 2 * (memory_bytes + member.config.segment_size);
    let directory = member.config.data_dir.clone();
    let space = run_blocking(move || synod_storage::measure(&directory, unstored)).await.ok()?;
    Some(Measurement::new(space, &member.state().files()))
}

fn memory_bytes(state: &Machine) -> u64 {
    state.files().memory_bytes().0 as u64
}

fn poll_storage(member: &Runtime, flushes: bool, is_short: bool) -> Result<StorageStatus, StateError> {
    let mut state = member.state_mut();
    let is_sweeping = state.is_sweeping();
    StorageStatus::poll(&mut state.files_mut(), is_sweeping, flushes, is_short)
}
