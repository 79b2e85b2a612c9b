//! Example service for sagas: a bank. Movements are visible at once, and idempotent.

use bytes::Bytes;
use litemap::LiteMap;
use std::hash::Hash;
use synod_protocols::saga::{Failure, Given, Message, SagaId};
use synod_protocols::{Describe, Effects, Fingerprint, Input, NodeId, Process, Recovery, Time, Wire};

/// An amount of money.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Amount {
    /// A fixed amount.
    Fixed {
        /// Amount in the smallest unit of the currency.
        units: u64,
    },
    /// The amount that a step has moved: an earlier step, or the one that is being compensated.
    Output {
        /// Name of the step.
        step: String,
    },
}

synod_protocols::wire_format!(enum Amount { 1 => Fixed { units }, 2 => Output { step } });

/// Action or compensation of a step at a bank. Its output is the amount moved.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Movement {
    /// Withdraws an amount. Refused if the balance is too low.
    Debit {
        /// The account.
        account: String,
        /// The amount.
        amount: Amount,
    },
    /// Deposits an amount.
    Credit {
        /// The account.
        account: String,
        /// The amount.
        amount: Amount,
    },
    /// Withdraws the whole balance.
    Sweep {
        /// The account.
        account: String,
    },
}

synod_protocols::wire_format!(enum Movement {
    1 => Debit { account, amount },
    2 => Credit { account, amount },
    3 => Sweep { account },
});

/// Configuration of a bank.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceConfig {
    /// Accounts with their balances before the first movement; the same in every incarnation.
    pub accounts: LiteMap<String, u64>,
    /// Maximum number of steps that are remembered. Further ones are answered by [`Failure::Error`]. Default
    /// 65,536.
    pub remembered_max: usize,
}

impl ServiceConfig {
    /// Creates a configuration with defaults for everything else.
    pub fn new(accounts: impl IntoIterator<Item = (String, u64)>) -> ServiceConfig {
        ServiceConfig { accounts: accounts.into_iter().collect(), remembered_max: 65_536 }
    }
}

/// Durable record of a bank: the result of a step. Saga and step are the idempotency key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ServiceRecord {
    /// The step has acted.
    Acted {
        /// The saga.
        saga: SagaId,
        /// The step.
        step: String,
        /// The account.
        account: String,
        /// Balance after the movement.
        balance: u64,
        /// Amount moved.
        output: u64,
    },
    /// The step was refused, permanently.
    Refused {
        /// The saga.
        saga: SagaId,
        /// The step.
        step: String,
        /// Reason.
        why: String,
    },
    /// The step is compensated, or will never act.
    Compensated {
        /// The saga.
        saga: SagaId,
        /// The step.
        step: String,
        /// The account; empty if there was nothing to undo.
        account: String,
        /// Balance after the compensation.
        balance: u64,
        /// True if the step had acted.
        had_acted: bool,
    },
}

synod_protocols::wire_format!(enum ServiceRecord {
    1 => Acted { saga, step, account, balance, output },
    2 => Refused { saga, step, why },
    3 => Compensated { saga, step, account, balance, had_acted },
});

impl Describe for ServiceRecord {
    fn name(&self) -> &'static str {
        match self {
            ServiceRecord::Acted { .. } => "Acted",
            ServiceRecord::Refused { .. } => "Refused",
            ServiceRecord::Compensated { had_acted: true, .. } => "Compensated",
            ServiceRecord::Compensated { had_acted: false, .. } => "Cancelled",
        }
    }

    fn detail(&self) -> String {
        match self {
            ServiceRecord::Acted { saga, step, account, balance, .. } => {
                format!("{saga} {step}, {account} has {balance}")
            }
            ServiceRecord::Refused { saga, step, why } => format!("{saga} {step}: {why}"),
            ServiceRecord::Compensated { saga, step, .. } => format!("{saga} {step}"),
        }
    }
}

/// Events of a bank for its host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceEvent {
    /// A step has moved money, or a compensation has moved it back.
    Moved {
        /// The saga.
        saga: SagaId,
        /// The step.
        step: String,
        /// True for a compensation.
        is_compensation: bool,
    },
}

/// Result of a step, remembered for duplicates.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Memory {
    Acted { output: u64 },
    Refused { why: String },
    Compensated,
}

/// A bank. Its answers are durable, and a repeated request gets the first answer.
#[derive(Clone, Debug)]
pub struct BankService {
    config: ServiceConfig,
    accounts: LiteMap<String, u64>,
    memory: LiteMap<(SagaId, String), Memory>,
    /// Sagas below this one are finished and forgotten.
    floor: SagaId,
    abstains: bool,
    ignored: u64,
}

impl Process for BankService {
    type Config = ServiceConfig;
    type Message = Message;
    type Record = ServiceRecord;
    type Request = ();
    type Ask = ();
    type Answer = ();
    type Event = ServiceEvent;
    type Base = ();

    fn recover(
        config: ServiceConfig,
        from: Recovery<'_, ServiceRecord>,
        (): (),
        _: Time,
        _: &mut Effects<Self>,
    ) -> Self {
        let mut bank = BankService {
            accounts: config.accounts.clone(),
            config,
            memory: LiteMap::new(),
            floor: SagaId(0),
            abstains: matches!(from, Recovery::Damaged { .. }),
            ignored: 0,
        };
        if let Recovery::Resume { records } = from {
            records.for_each(|record| bank.apply(record));
        }
        bank
    }

    fn step(&mut self, _: Time, input: Input<Self>, out: &mut Effects<Self>) {
        let Input::Message { from, message } = input else { return };
        if self.abstains {
            return;
        }
        match message {
            Message::Act { floor, service_floor, saga, step, work, given, is_final } => {
                if self.is_open(floor.max(service_floor.saga), saga) {
                    self.on_act(from, (saga, step), &work, (&given, is_final), out);
                }
            }
            Message::Compensate { floor, service_floor, saga, step, work, given } => {
                if self.is_open(floor.max(service_floor.saga), saga) {
                    self.on_compensate(from, saga, step, &work, &given, out);
                }
            }
            _ => self.ignored += 1,
        }
    }

    fn deadline(&self) -> Option<Time> {
        None
    }

    fn fingerprint(&self, _: Time, digest: &mut Fingerprint) {
        (&self.accounts, &self.memory, self.floor, self.abstains).hash(digest);
    }
}

/// Access for hosts, tests and people.
impl BankService {
    /// Current balances by account.
    pub fn accounts(&self) -> &LiteMap<String, u64> {
        &self.accounts
    }

    /// Number of malformed, late or foreign messages ignored in this incarnation.
    pub fn ignored(&self) -> u64 {
        self.ignored
    }
}

impl BankService {
    /// True if the saga is not finished. Forgets all sagas below the floor.
    fn is_open(&mut self, floor: SagaId, saga: SagaId) -> bool {
        self.floor = self.floor.max(floor);
        let floor = self.floor;
        self.memory.retain(|(saga, _), _| *saga >= floor);
        self.ignored += u64::from(saga < floor);
        saga >= floor
    }

    fn on_act(
        &mut self,
        to: NodeId,
        (saga, step): (SagaId, String),
        work: &Bytes,
        (given, is_final): (&[Given], bool),
        out: &mut Effects<Self>,
    ) {
        let key = (saga, step.clone());
        if !self.memory.contains_key(&key) {
            if self.memory.len() >= self.config.remembered_max {
                let failure = Failure::error("busy");
                let is_compensation = false;
                return out.send(to, Message::Failed { saga, step, is_compensation, failure });
            }
            let record = match self.movement(work, given, None) {
                Ok((account, balance, output)) => {
                    out.event(ServiceEvent::Moved { saga, step: step.clone(), is_compensation: false });
                    ServiceRecord::Acted { saga, step: step.clone(), account, balance, output }
                }
                Err(why) if !is_final => {
                    let failure = Failure::refused(why);
                    let is_compensation = false;
                    return out.send(to, Message::Failed { saga, step, is_compensation, failure });
                }
                Err(why) => ServiceRecord::Refused { saga, step: step.clone(), why },
            };
            self.apply(record.clone());
            out.record(record);
        }
        let failure = match &self.memory[&key] {
            Memory::Acted { output } => {
                return out.send(to, Message::Acted { saga, step, output: output.to_bytes() });
            }
            Memory::Refused { why } => Failure::refused(why),
            // The compensation has overtaken the action, which must never act now.
            Memory::Compensated => Failure::refused("it was compensated before"),
        };
        out.send(to, Message::Failed { saga, step, is_compensation: false, failure });
    }

    fn on_compensate(
        &mut self,
        to: NodeId,
        saga: SagaId,
        step: String,
        work: &Bytes,
        given: &[Given],
        out: &mut Effects<Self>,
    ) {
        let key = (saga, step.clone());
        let record = match self.memory.get(&key) {
            Some(Memory::Compensated) => None,
            Some(Memory::Acted { output }) => match self.movement(work, given, Some((&step, *output))) {
                Ok((account, balance, _)) => {
                    out.event(ServiceEvent::Moved { saga, step: step.clone(), is_compensation: true });
                    let had_acted = true;
                    Some(ServiceRecord::Compensated { saga, step: step.clone(), account, balance, had_acted })
                }
                Err(why) => {
                    // Not permanent: the account may receive more money.
                    let failure = Failure::refused(why);
                    return out.send(to, Message::Failed { saga, step, is_compensation: true, failure });
                }
            },
            // There is nothing to undo. The record refuses a late action.
            Some(Memory::Refused { .. }) | None => {
                let account = String::new();
                let balance = 0;
                let had_acted = false;
                Some(ServiceRecord::Compensated { saga, step: step.clone(), account, balance, had_acted })
            }
        };
        if let Some(record) = record {
            self.apply(record.clone());
            out.record(record);
        }
        out.send(to, Message::Compensated { saga, step });
    }

    /// Computes a movement: the account, its new balance, and the amount.
    fn movement(
        &self,
        work: &Bytes,
        given: &[Given],
        own: Option<(&String, u64)>,
    ) -> Result<(String, u64, u64), String> {
        let movement =
            Movement::from_bytes(work.clone()).map_err(|e| format!("the work cannot be read: {e}"))?;
        let resolve = |amount: Amount| match amount {
            Amount::Fixed { units } => Ok(units),
            Amount::Output { step } => {
                let earlier = given.iter().find(|given| given.step == step);
                let earlier = earlier.and_then(|given| u64::from_bytes(given.output.clone()).ok());
                let own = own.filter(|(own, _)| **own == step).map(|(_, output)| output);
                own.or(earlier).ok_or_else(|| format!("{step} has no output"))
            }
        };
        let balance_of = |account: &String| {
            self.accounts.get(account).copied().ok_or_else(|| format!("there is no account {account}"))
        };
        match movement {
            Movement::Debit { account, amount } => {
                let amount = resolve(amount)?;
                let balance = balance_of(&account)?;
                let left = balance.checked_sub(amount);
                let left = left.ok_or_else(|| format!("{account} has only {balance}"))?;
                Ok((account, left, amount))
            }
            Movement::Credit { account, amount } => {
                let amount = resolve(amount)?;
                let balance = balance_of(&account)?;
                let more = balance.checked_add(amount);
                let more = more.ok_or_else(|| format!("{account} cannot hold that much"))?;
                Ok((account, more, amount))
            }
            Movement::Sweep { account } => {
                let balance = balance_of(&account)?;
                Ok((account, 0, balance))
            }
        }
    }

    fn apply(&mut self, record: ServiceRecord) {
        match record {
            ServiceRecord::Acted { saga, step, account, balance, output } => {
                self.accounts.insert(account, balance);
                self.memory.insert((saga, step), Memory::Acted { output });
            }
            ServiceRecord::Refused { saga, step, why } => {
                self.memory.insert((saga, step), Memory::Refused { why });
            }
            ServiceRecord::Compensated { saga, step, account, balance, had_acted } => {
                if had_acted {
                    self.accounts.insert(account, balance);
                }
                self.memory.insert((saga, step), Memory::Compensated);
            }
        }
    }
}
