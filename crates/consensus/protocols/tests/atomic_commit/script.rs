//! The verbs that this world adds to the language of [`golden`] scripts.
//!
//! The coordinator is c. Banks are p1, p2 and p3. Their accounts a, b and c hold 100 each.
//!
//! | command | effect |
//! |---|---|
//! | `start 2` | starts a coordinator and two banks |
//! | `limit transactions 1` | before `start`: sets the limit for each bank |
//! | `transfer t a b 30` | asks c to transfer 30 from a to b in a transaction called t; `transfer at d t a b 30` asks d |
//! | `audit t 2` | asks c to read the accounts of the first two banks in a transaction called t |
//! | `open t`, `work t debit a 30`, `work t credit b 30`, `work t read a`, `commit t`, `abort t` | an interactive transaction |
//! | `checkpoint p1` | p1 replaces its records by a checkpoint |
//! | `takeover c d` | d starts as the coordinator, from a copy of c's disk; c continues if it is up |
//! | `resolve r p1 t commit` | request r resolves t manually at p1; needs `allow split` if that is wrong |
//! | `forget f t p1` | request f tells c that p1 is lost, and will not acknowledge t |
//! | `allow split` | records different decisions of a transaction instead of ending the run |
//! | `expect …` | see [`Runner::expect`] |

use super::party::{ByPiece, Party, locks};
use super::subject::{BankOp, Decision, Limits, TxnId};
use super::world::{World, account, audit, balances, bank_of, transfer};
use crate::driver::golden::{self, Outcome, Verbs, check, list, number, numbered, same};
use litemap::LiteMap;
use synod_protocols::log::Ticket;
use synod_protocols::types::NodeId;

/// Runs a script. An error names the line, and says what was found.
pub fn run<P: Party>(text: &str) -> Outcome {
    let runner: Runner<P> = Runner { world: None, limits: Limits::default(), names: LiteMap::new() };
    golden::run(runner, text)
}

struct Runner<P: Party> {
    world: Option<World<P>>,
    limits: Limits,
    names: LiteMap<String, Ticket>,
}

impl<P: Party> Verbs for Runner<P> {
    type World = World<P>;

    fn world(&mut self) -> Option<&mut World<P>> {
        self.world.as_mut()
    }

    fn node(word: &str) -> Result<NodeId, String> {
        match word {
            "c" => Ok(NodeId(10)),
            "d" => Ok(NodeId(11)),
            "e" => Ok(NodeId(12)),
            _ => numbered(word, 'p').ok_or_else(|| format!("`{word}` is not a machine")),
        }
    }

    fn command(&mut self, words: &[&str]) -> Outcome {
        let node = Self::node;
        match words {
            ["start", banks] => {
                let mut world = World::new(number(banks)?, self.limits);
                world.network.trace = Some(String::new());
                self.world = Some(world);
            }
            ["limit", "transactions", value] => self.limits.transactions_max = number(value)? as usize,
            ["transfer", "at", at, t, from, to, amount] => {
                let branches = transfer(from, to, number(amount)?);
                self.ask(t, node(at)?, |ticket| Some(P::run(ticket, &branches)))?;
            }
            ["transfer", t, from, to, amount] => {
                return self.command(&["transfer", "at", "c", t, from, to, amount]);
            }
            ["audit", t, banks] => {
                let branches = audit(number(banks)?);
                self.ask(t, NodeId(10), |ticket| Some(P::run(ticket, &branches)))?;
            }
            ["open" | "work" | "commit" | "abort", name, rest @ ..] => {
                return self.by_piece(words[0], name, rest);
            }
            ["resolve", name, id, t, decision] => {
                let decision = match *decision {
                    "commit" => Decision::Commit,
                    "abort" => Decision::Abort,
                    _ => return Err("commit or abort?".into()),
                };
                let txn = self.txn(t)?;
                self.ask(name, node(id)?, |ticket| P::resolve(ticket, txn, decision))?;
            }
            ["forget", name, t, bank] => {
                let txn = self.txn(t)?;
                let bank = node(bank)?;
                self.ask(name, NodeId(10), |ticket| P::forget(ticket, txn, bank))?;
            }
            ["allow", "split"] => self.started()?.oracle.is_split_allowed = true,
            ["checkpoint", id] => self.started()?.checkpoint(node(id)?),
            ["takeover", from, to] => self.started()?.take_over(node(from)?, node(to)?),
            ["expect", rest @ ..] => return self.expect(rest),
            _ => return golden::unknown(),
        }
        Ok(())
    }
}

impl<P: Party> Runner<P> {
    fn started(&mut self) -> Result<&mut World<P>, String> {
        self.world.as_mut().ok_or_else(|| "a script begins with `start`".into())
    }

    /// Makes a request, and remembers it under a name.
    fn ask(&mut self, name: &str, id: NodeId, request: impl FnOnce(Ticket) -> Option<P::Request>) -> Outcome {
        let ticket = self.started()?.ask(id, request).ok_or("the protocol does not support this")?;
        self.names.insert(name.into(), ticket);
        Ok(())
    }

    fn by_piece(&mut self, what: &str, name: &str, rest: &[&str]) -> Outcome {
        let work = |account: &&str, op| (bank_of(account), vec![op]);
        let (work, suffix) = match (what, rest) {
            ("open", []) => return self.ask(name, NodeId(10), |ticket| P::by_piece(ticket, ByPiece::Open)),
            ("commit" | "abort", []) => (None, "end"),
            ("work", ["debit", account, amount]) => {
                let op = BankOp::Debit { account: (*account).into(), amount: number(amount)? };
                (Some(work(account, op)), *account)
            }
            ("work", ["credit", account, amount]) => {
                let op = BankOp::Credit { account: (*account).into(), amount: number(amount)? };
                (Some(work(account, op)), *account)
            }
            ("work", ["read", account]) => {
                (Some(work(account, BankOp::Balance { account: (*account).into() })), *account)
            }
            _ => return Err("there is no such command".into()),
        };
        let txn = self.txn(name)?;
        let piece = match work {
            Some((bank, work)) => ByPiece::Work(txn, bank, work),
            None if what == "commit" => ByPiece::Commit(txn),
            None => ByPiece::Abort(txn),
        };
        self.ask(&format!("{name}.{suffix}"), NodeId(10), |ticket| P::by_piece(ticket, piece))
    }

    fn txn(&mut self, name: &str) -> Result<TxnId, String> {
        let ticket = *self.names.get(name).ok_or_else(|| format!("there is no {name}"))?;
        self.started()?.asked[&ticket].txn.ok_or_else(|| format!("{name} was not opened"))
    }

    /// Returns the script's name of a transaction.
    fn name(&self, txn: TxnId) -> String {
        let is_it = |(_, ticket): &(&String, &Ticket)| {
            let asked = self.world.as_ref().map(|world| &world.asked[*ticket]);
            asked.is_some_and(|asked| asked.txn == Some(txn) && !asked.is_heuristic)
        };
        self.names.iter().find(is_it).map_or_else(|| "?".into(), |(name, _)| name.clone())
    }

    /// | expectation | what must hold |
    /// |---|---|
    /// | `expect t committed`, `expect t aborted [Silent]`, `expect t undecided`, `expect t refused Busy` | what the client knows |
    /// | `expect t reads 70 130` | the balances that it read, in the order of the banks |
    /// | `expect split` | two machines decided differently |
    /// | `expect a 70` | the committed balance of account a |
    /// | `expect p1 locks a`, `expect p1 locks nothing` | the locked accounts of p1 |
    /// | `expect p1 in doubt about t`, `expect p1 in doubt about nothing` | the transactions in doubt at p1 |
    /// | `expect p1 resolved t`, `expect p1 resolved nothing` | unconfirmed manual resolutions at p1 |
    /// | `expect p1 damage t`, `expect p1 damage nothing` | the heuristic damage that p1 has reported, in order |
    fn expect(&mut self, words: &[&str]) -> Outcome {
        let node = <Self as Verbs>::node;
        let world = self.world.as_ref().ok_or("a script begins with `start`")?;
        let process = |id: &str| world.network.process(node(id)?).ok_or_else(|| format!("{id} is down"));
        let names = |txns: Vec<TxnId>| list(txns.into_iter().map(|txn| self.name(txn)));
        match words {
            ["split"] => check(world.oracle.is_split, || "found no split".into()),
            [id, "locks", wanted @ ..] => {
                let bank = process(id)?.bank().ok_or("it is no bank")?;
                same(list(locks(bank).into_iter().map(|(name, _)| name)), wanted.join(" "))
            }
            [id, "in", "doubt", "about", wanted @ ..] => {
                same(names(process(id)?.in_doubt()), wanted.join(" "))
            }
            [id, "resolved", wanted @ ..] => {
                let resolved = process(id)?.heuristics().into_iter().map(|one| one.txn).collect();
                same(names(resolved), wanted.join(" "))
            }
            [id, "damage", wanted @ ..] => {
                let id = node(id)?;
                let here = world.damage.iter().filter(|(at, _)| *at == id).map(|(_, txn)| *txn).collect();
                same(names(here), wanted.join(" "))
            }
            [name, wanted] if wanted.parse::<u64>().is_ok() => {
                let bank = world.bank(bank_of(name)).ok_or("its bank is down")?;
                same(bank.accounts()[&account(bank_of(name))].to_string(), wanted)
            }
            [name, wanted @ ..] => self.expect_of_txn(name, wanted),
            [] => Err("expect what?".into()),
        }
    }

    fn expect_of_txn(&self, name: &str, wanted: &[&str]) -> Outcome {
        let ticket = self.names.get(name).ok_or_else(|| format!("there is no {name}"))?;
        let asked = &self.world.as_ref().ok_or("a script begins with `start`")?.asked[ticket];
        let found = match (asked.decision, &asked.refused) {
            (Some(Decision::Commit), _) => "committed".into(),
            (Some(Decision::Abort), _) => format!("aborted {}", asked.why),
            (None, Some(why)) => format!("refused {why}"),
            (None, None) => "undecided".to_owned(),
        };
        let holds = match wanted {
            ["reads", rest @ ..] => {
                let read = asked.answers.values().flat_map(balances).map(|balance| balance.to_string());
                return same(read.collect::<Vec<_>>().join(" "), rest.join(" "));
            }
            [state] => found.starts_with(state),
            [state, why @ ..] => found.starts_with(state) && found.contains(&why.join(" ")),
            [] => false,
        };
        check(holds, || format!("found `{found}`"))
    }
}
