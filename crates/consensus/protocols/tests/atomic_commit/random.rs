//! Random runs on the simulator's engine: transfers and audits under faults. Safety is checked at every step.
//! When the faults have ended, all transactions must end.

use super::party::{ByPiece, COORDINATOR, Party};
use super::subject::{BankOp, Decision, Limits};
use super::world::{World, account, audit, bank_of, transfer};
use crate::driver::simulated::{Run, faults};
use std::collections::BTreeSet;
use std::time::Duration;
use synod_protocols::Rng;
use synod_protocols::log::Ticket;
use synod_protocols::types::NodeId;

#[derive(Debug, Default)]
pub struct Totals {
    pub steps: u64,
    pub crashes: u64,
    pub commits: u64,
    pub aborts: u64,
    pub reads: u64,
    /// Number of participants in doubt when the faults ended.
    pub doubts: u64,
}

/// The clients of a run.
struct Clients {
    banks: u64,
    reads: BTreeSet<Ticket>,
    /// Transactions whose work comes in pieces, each with the requests for the halves of its transfers.
    pieces: Vec<(Ticket, Vec<Ticket>)>,
}

/// Runs one seed. Panics if a guarantee is violated.
pub fn drive<P: Party>(seed: u64, total: &mut Totals) {
    let mut rng = Rng::new(seed ^ 0x5EED);
    let banks = 1 + rng.below(3);
    let mut limits = Limits::default();
    if rng.chance(1, 4) {
        limits.transactions_max = 3;
    }
    let script = faults(seed, banks + 1, None);
    let mut run = Run::new(&script, World::<P>::new(banks, limits));
    let mut clients = Clients { banks, reads: BTreeSet::new(), pieces: Vec::new() };
    let pace = Duration::from_millis(rng.between(10, 60));
    while run.tick(pace) {
        run.at(COORDINATOR, |world, rng| clients.ask(world, rng));
        let id = run.any();
        run.at(id, |world, rng| rng.chance(1, 10).then(|| world.checkpoint(id)));
    }
    let doubts = |id| run.world().network.process(id).map_or(0, |process| process.in_doubt().len() as u64);
    total.doubts += (1..=banks).map(NodeId).map(doubts).sum::<u64>();
    run.pass(Duration::from_secs(60));

    total.crashes += run.counts().crashes;
    let world = run.world();
    assert!(world.is_quiet(), "NO PROGRESS: a minute after the last fault a lock is held");
    world.check_money();
    world.check_reads(&clients.reads);
    total.steps += world.network.steps();
    total.commits += world.oracle.commits;
    total.aborts += world.oracle.aborts;
    let is_read = |ticket: &&Ticket| world.asked[*ticket].decision == Some(Decision::Commit);
    total.reads += clients.reads.iter().filter(is_read).count() as u64;
}

fn by_piece<P: Party>(world: &mut World<P>, asked: ByPiece) -> Option<Ticket> {
    world.ask(COORDINATOR, |ticket| P::by_piece(ticket, asked))
}

impl Clients {
    /// Makes a random request.
    fn ask<P: Party>(&mut self, world: &mut World<P>, rng: &mut Rng) {
        let from = NodeId(1 + rng.below(self.banks));
        let to = NodeId(1 + rng.below(self.banks));
        let from = account(from);
        let to = account(to);
        let amount = rng.below(80);
        match rng.below(10) {
            0..5 => _ = world.run_txn(COORDINATOR, &transfer(&from, &to, amount)),
            5..7 => _ = self.reads.insert(world.run_txn(COORDINATOR, &audit(self.banks))),
            7 => self.pieces.extend(by_piece(world, ByPiece::Open).map(|ticket| (ticket, Vec::new()))),
            _ if self.pieces.is_empty() => {}
            _ => {
                let chosen = rng.below(self.pieces.len() as u64) as usize;
                next_piece(world, rng, &mut self.pieces[chosen], (&from, &to, amount));
            }
        }
    }
}

/// Continues a transaction whose work comes in pieces. It debits as much as it credits before it commits.
fn next_piece<P: Party>(
    world: &mut World<P>,
    rng: &mut Rng,
    (ticket, halves): &mut (Ticket, Vec<Ticket>),
    (from, to, amount): (&str, &str, u64),
) {
    let Some(txn) = world.asked[&*ticket].txn else { return };
    // Half a transfer must not commit. A piece is refused while another is in flight, and that answer may
    // wait for the coordinator's disk.
    let is_whole = halves.iter().all(|half| !world.asked[half].answers.is_empty());
    match rng.below(5) {
        0 => {
            let work = vec![BankOp::Balance { account: from.into() }];
            by_piece(world, ByPiece::Work(txn, bank_of(from), work));
        }
        1 | 2 => {
            let pieces = transfer(from, to, amount).into_iter();
            halves.extend(pieces.filter_map(|(id, work)| by_piece(world, ByPiece::Work(txn, id, work))));
        }
        3 if is_whole => _ = by_piece(world, ByPiece::Commit(txn)),
        _ => _ = by_piece(world, ByPiece::Abort(txn)),
    }
}
