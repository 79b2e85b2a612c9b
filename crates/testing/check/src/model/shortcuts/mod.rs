//! Fast algorithms for the linearizability of specific objects; see [`super::Model::shortcut`].

pub(super) mod balances;
pub(super) mod counting;
mod elements;
pub(super) mod fifo;
mod gaps;
pub(super) mod growing;
pub(super) mod holding;
pub(super) mod lifo;
pub(super) mod overwritten;
pub(super) mod pieces;
pub(super) mod revisions;
mod spans;
pub(super) mod zones;

/// Sorts indices by a time or another number; equal ones by index. All callers share one sort function,
/// because each further one would be a lot of code.
pub(crate) fn sort_by_time(indices: &mut [u32], time: impl Fn(u32) -> u64) {
    if indices.len() < 2 {
        return;
    }
    let mut timed: Vec<(u64, u32)> = indices.iter().map(|index| (time(*index), *index)).collect();
    timed.sort_unstable();
    indices.iter_mut().zip(timed).for_each(|(index, (_, sorted))| *index = sorted);
}
