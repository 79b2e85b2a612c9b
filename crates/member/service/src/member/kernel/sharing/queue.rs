//! Fair queuing by cost: between shares, their clients, a client's hosts, and a host's connections.
//!
//! Each level is a deficit round robin (Shreedhar and Varghese, "Efficient Fair Queuing Using Deficit Round
//! Robin", section III). Unlike a packet, a request reveals its cost only when it has run. So a flow is
//! served while it has any credit, and then sits out as many rounds as it needs to repay its debt. It keeps
//! that debt while it is idle, so pauses between costly requests gain nothing.

use super::{Account, Client, Host, Share};
use crate::member::{ConnectionId, TaskId};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Credit that a flow of weight 1 gets in each round.
pub(crate) const QUANTUM: Duration = Duration::from_micros(25);
/// Maximum debt of a flow. More is forgiven, because the measurement may include a pause of the process.
const DEBT_MAX: Duration = Duration::from_millis(200);

/// Tasks that wait for one resource.
#[derive(Default)]
pub struct FairQueue {
    shares: Round<Share, Round<Client, Hosts>>,
    len: usize,
}

type Hosts = Round<Host, Round<ConnectionId, Line>>;

/// The flows that have tasks or debts.
#[derive(Default)]
struct Round<K, Q> {
    flows: BTreeMap<K, Flow<Q>>,
    /// The first flow has its turn.
    order: VecDeque<K>,
}

struct Flow<Q> {
    /// In nanoseconds. A debt is negative.
    credit: i64,
    quantum: i64,
    len: usize,
    inner: Q,
}

/// The tasks of one connection.
#[derive(Default)]
struct Line {
    resumed: VecDeque<TaskId>,
    others: VecDeque<TaskId>,
}

impl FairQueue {
    /// True if no task waits.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Adds a task behind the others of its connection.
    pub fn push(&mut self, account: &Account, task: TaskId) {
        self.enter(account).others.push_back(task);
    }

    /// Adds a task before its connection's new work, so that an overloaded member finishes what it has begun.
    pub(crate) fn resume(&mut self, account: &Account, task: TaskId) {
        self.enter(account).resumed.push_back(task);
    }

    /// Takes the next task, with the account to [charge](FairQueue::charge) for it.
    pub fn pop(&mut self) -> Option<(Account, TaskId)> {
        self.len = self.len.checked_sub(1)?;
        let (share, clients) = self.shares.serve();
        let (client, hosts) = clients.serve();
        let (host, connections) = hosts.serve();
        let (connection, line) = connections.serve();
        let task = line.resumed.pop_front().or_else(|| line.others.pop_front());
        Some((Account { share, client, host, connection }, task.expect("each level counts its tasks")))
    }

    /// Charges an account for its turn, or for work that could not wait for one.
    pub fn charge(&mut self, account: &Account, work: Duration) {
        if !work.is_zero() {
            let clients = self.shares.flow(account.share, account.share.weight()).charge(work);
            let hosts = clients.flow(account.client.clone(), 1).charge(work);
            let connections = hosts.flow(account.host, 1).charge(work);
            connections.flow(account.connection, 1).charge(work);
        }
    }

    fn enter(&mut self, account: &Account) -> &mut Line {
        self.len += 1;
        let clients = self.shares.enter(account.share, account.share.weight());
        clients.enter(account.client.clone(), 1).enter(account.host, 1).enter(account.connection, 1)
    }
}

impl<K: Clone + Ord, Q: Default> Round<K, Q> {
    /// Returns a flow. A new one joins at the end, so new flows cannot starve old ones.
    fn flow(&mut self, key: K, weight: u32) -> &mut Flow<Q> {
        self.flows.entry(key).or_insert_with_key(|key| {
            self.order.push_back(key.clone());
            let quantum = nanos(QUANTUM * weight);
            Flow { credit: quantum, quantum, len: 0, inner: Q::default() }
        })
    }

    /// Counts one more task of a flow.
    fn enter(&mut self, key: K, weight: u32) -> &mut Q {
        let flow = self.flow(key, weight);
        flow.len += 1;
        &mut flow.inner
    }

    /// Counts one task less for the flow whose turn it is. Some flow must have a task.
    fn serve(&mut self) -> (K, &mut Q) {
        let mut passed = 0;
        let key = loop {
            let key = self.order.front().expect("a flow has a task");
            let flow = self.flows.get_mut(key).expect("it is in the round");
            if flow.credit <= 0 {
                flow.credit += flow.quantum;
                self.order.rotate_left(1);
                passed += 1;
                if passed >= self.order.len() {
                    self.skip_idle_rounds();
                    passed = 0;
                }
            } else if flow.len == 0 {
                self.flows.remove(key);
                self.order.pop_front();
            } else {
                break key.clone();
            }
        };
        let flow = self.flows.get_mut(&key).expect("it is in the round");
        flow.len -= 1;
        (key, &mut flow.inner)
    }

    /// Credits at once the rounds in which every flow would only repay its debt. One long step would
    /// otherwise cost thousands of them.
    fn skip_idle_rounds(&mut self) {
        let owed = |flow: &Flow<Q>| if flow.credit > 0 { 0 } else { -flow.credit / flow.quantum + 1 };
        let rounds = self.flows.values().map(owed).min().unwrap_or(0);
        self.flows.values_mut().for_each(|flow| flow.credit += rounds * flow.quantum);
    }
}

impl<Q> Flow<Q> {
    fn charge(&mut self, work: Duration) -> &mut Q {
        self.credit = (self.credit - nanos(work.min(DEBT_MAX))).max(-nanos(DEBT_MAX));
        &mut self.inner
    }
}

fn nanos(work: Duration) -> i64 {
    work.as_nanos() as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(share: Share, user: &str, connection: u64) -> Account {
        let client = Client::User(user.into());
        Account { share, client, host: Host::default(), connection: ConnectionId(connection) }
    }

    /// Returns the percentage of the work that each account gets, if it always has a task of its cost.
    fn percentages(accounts: &[(Account, u32)]) -> Vec<u32> {
        let mut queue = FairQueue::default();
        accounts.iter().zip(0..).for_each(|((account, _), id)| queue.push(account, TaskId(id)));
        let mut work = vec![0; accounts.len()];
        while work.iter().sum::<u32>() < 20_000 {
            let (account, task) = queue.pop().unwrap();
            let quanta = accounts[task.0 as usize].1;
            work[task.0 as usize] += quanta;
            queue.charge(&account, QUANTUM * quanta);
            queue.push(&account, task);
        }
        work.iter().map(|quanta| (quanta + 100) / 200).collect()
    }

    #[test]
    fn neither_costly_requests_nor_more_connections_increase_the_share_of_a_client() {
        let flow = |user, connection, cost| (account(Share::Ordinary, user, connection), cost);
        assert_eq!(percentages(&[flow("a", 1, 1), flow("b", 2, 40), flow("b", 3, 2)]), [50, 25, 25]);
    }

    #[test]
    fn the_hosts_of_a_user_get_equal_parts_and_a_network_of_ipv6_is_one_host() {
        let flow = |address: &str, connection| {
            let host = Host::of(address.parse().unwrap());
            (Account { host, ..account(Share::Ordinary, "a", connection) }, 1)
        };
        let flows = [flow("2001:db8:0:1::1", 1), flow("2001:db8::1", 2), flow("2001:db8::2", 3)];
        assert_eq!(percentages(&flows), [50, 25, 25]);
    }

    #[test]
    fn a_reserved_share_is_guaranteed_and_bounded() {
        let flow = |share, user| (account(share, user, 1), 1);
        let mut flows = Vec::from(["a", "b", "c", "d"].map(|user| flow(Share::Ordinary, user)));
        flows.push(flow(Share::Renewal, "a"));
        assert_eq!(percentages(&flows), [17, 17, 17, 17, 33]);
    }

    #[test]
    fn work_without_a_turn_delays_the_next_turn_of_its_client() {
        let mut queue = FairQueue::default();
        let cancelling = account(Share::Ordinary, "a", 1);
        queue.charge(&cancelling, QUANTUM * 10);
        queue.push(&cancelling, TaskId(1));
        queue.push(&account(Share::Ordinary, "b", 2), TaskId(2));
        assert_eq!(queue.pop().unwrap().1, TaskId(2));
    }

    #[test]
    fn short_connections_starve_nobody_and_are_forgotten() {
        let mut queue = FairQueue::default();
        let old = account(Share::Ordinary, "a", 0);
        queue.push(&old, TaskId(0));
        queue.charge(&old, QUANTUM * 10);

        let mut served = Vec::new();
        for id in 1..1_000 {
            queue.push(&account(Share::Ordinary, "a", id), TaskId(id));
            let (account, task) = queue.pop().unwrap();
            queue.charge(&account, QUANTUM * 3);
            served.push(task);
        }
        assert!(served[5..15].contains(&TaskId(0)));
        assert!(
            queue.shares.flows[&old.share].inner.flows[&old.client].inner.flows[&old.host].inner.flows.len()
                < 20
        );
    }
}
