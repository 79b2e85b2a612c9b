use super::Resource::{Backlog, Connections, Requests, Responses};
use super::*;
use core::net::IpAddr;

const MIB: u64 = 1 << 20;

/// A member with 128 MiB for responses, which requires logins.
struct Member {
    ledger: Ledger,
    now: Time,
    last: u64,
}

impl Member {
    fn new(connections_max: u64) -> Member {
        let mut ledger = Ledger::new(512 * MIB, connections_max);
        ledger.require_logins(true);
        Member { ledger, now: Time::ZERO, last: 0 }
    }

    fn connect(&mut self, host: u32) -> ConnectionId {
        self.last += 1;
        let host = Host::of(IpAddr::V4(host.into()));
        self.ledger.open(self.now, ConnectionId(self.last), host);
        ConnectionId(self.last)
    }

    /// Returns a connection with a request in progress.
    fn log_in(&mut self, user: &str, host: u32) -> ConnectionId {
        let id = self.connect(host);
        self.ledger.log_in(id, &user.into());
        self.ledger.begin_request(id);
        id
    }

    /// Begins a response if there is room.
    fn respond(&mut self, id: ConnectionId, bytes: u64) -> bool {
        let has_room = self.ledger.has_room(self.now, id, Responses, bytes);
        if has_room {
            self.ledger.add(id, Responses, bytes);
            self.ledger.begin_transfer(self.now, id);
        }
        has_room
    }

    /// Opens connections that each get a response of 4 MiB, until one must wait. Returns the others.
    fn fill(&mut self, user: &str, host: impl Fn(u32) -> u32) -> Vec<ConnectionId> {
        let connect = |count| Some(self.log_in(user, host(count))).filter(|id| self.respond(*id, 4 * MIB));
        (0..).map_while(connect).collect()
    }

    fn closed(&mut self) -> Vec<ConnectionId> {
        self.ledger.take_closed().into_iter().map(|(id, _)| id).collect()
    }
}

#[test]
fn a_greedy_holder_leaves_room_on_each_level() {
    let member = &mut Member::new(1_000);
    let first = member.log_in("ann", 1);
    while member.respond(first, 4 * MIB) {}
    assert!(!member.fill("ann", |_| 1).is_empty(), "other connections of the host");
    assert!(!member.fill("ann", |count| 2 + count).is_empty(), "other hosts of the user");
    assert!(!member.fill("bob", |_| 1).is_empty(), "other users");
    assert!(member.ledger.total(Responses) <= 128 * MIB);
}

#[test]
fn strangers_take_no_memory_from_users_and_can_always_log_in() {
    let member = &mut Member::new(1_000);
    for host in 0..100 {
        let stranger = member.connect(host);
        member.ledger.add(stranger, Backlog, MIB);
    }
    let newcomer = member.connect(0);
    assert!(member.ledger.has_room(member.now, newcomer, Backlog, 4_000));
    assert!(!member.ledger.has_room(member.now, newcomer, Backlog, MIB));
    member.ledger.log_in(newcomer, &"ann".into());
    assert!(member.ledger.has_room(member.now, newcomer, Backlog, MIB));
}

#[test]
fn many_small_connections_of_one_user_leave_room_for_another() {
    for resource in [Backlog, Requests, Responses, Resource::Streams] {
        let member = &mut Member::new(10_000);
        for host in 0..9_000 {
            let id = member.log_in("ann", host);
            if member.ledger.has_room(member.now, id, resource, ALLOWANCE_BYTES) {
                member.ledger.add(id, resource, ALLOWANCE_BYTES);
            }
        }
        let other = member.log_in("bob", 1);
        assert!(member.ledger.has_room(member.now, other, resource, 2 * MIB), "{resource:?}");
    }
}

#[test]
fn a_message_of_any_size_fits_if_it_is_alone() {
    let member = &mut Member::new(10);
    let id = member.log_in("ann", 1);
    member.ledger.add(id, Requests, 1);
    assert!(member.ledger.has_room(member.now, id, Requests, u64::MAX));
}

/// Lets the connections of many hosts read at a rate while another one waits. Returns those that were closed.
fn closed_at_rate(bytes_per_tenth: u64, host: impl Fn(u32) -> u32, waiting_host: u32) -> usize {
    let member = &mut Member::new(1_000);
    let readers = member.fill("ann", host);
    let waiting = member.log_in("ann", waiting_host);
    for _ in 0..30 {
        for id in readers.iter().filter(|_| bytes_per_tenth > 0) {
            member.ledger.advance(member.now, *id, bytes_per_tenth);
        }
        member.now = member.now + Duration::from_millis(100);
        assert!(!member.ledger.has_room(member.now, waiting, Responses, 4 * MIB));
    }
    member.closed().len()
}

#[test]
fn slow_readers_are_closed_while_another_host_waits_and_healthy_ones_are_not() {
    assert!(closed_at_rate(1, |count| count, 999) > 0);
    assert_eq!(closed_at_rate(50_000, |count| count, 999), 0);
}

#[test]
fn a_host_loses_only_frozen_connections_to_its_own() {
    assert!(closed_at_rate(0, |_| 1, 1) > 0);
    assert_eq!(closed_at_rate(1, |_| 1, 1), 0);
}

#[test]
fn a_greedy_client_closes_nothing_of_a_smaller_one() {
    let member = &mut Member::new(1_000);
    let modest = member.log_in("bob", 2);
    assert!(member.respond(modest, MIB));
    let greedy = member.log_in("ann", 1);
    while member.respond(greedy, 4 * MIB) {}

    member.now = member.now + 10 * PATIENCE;
    for _ in 0..3 {
        assert!(!member.respond(greedy, 4 * MIB));
        member.now = member.now + SEARCH_INTERVAL;
    }
    assert_eq!(member.closed(), []);
}

#[test]
fn a_client_is_not_blamed_for_a_pause_of_the_member_or_for_its_queues() {
    let member = &mut Member::new(1_000);
    let readers = member.fill("ann", |count| count);
    let waiting = member.log_in("ann", 999);

    member.now = member.now + 10 * PATIENCE;
    assert!(!member.respond(waiting, 4 * MIB));
    for id in &readers {
        member.ledger.advance(member.now, *id, 64 << 10);
        member.ledger.begin_delay(member.now, *id);
    }
    for _ in 0..1_000 {
        member.now = member.now + SEARCH_INTERVAL;
        assert!(!member.respond(waiting, 4 * MIB));
    }
    readers.iter().for_each(|id| member.ledger.end_delay(member.now, *id));
    member.now = member.now + SEARCH_INTERVAL;
    assert!(!member.respond(waiting, 4 * MIB));
    assert_eq!(member.closed(), []);
}

#[test]
fn strangers_from_any_number_of_hosts_close_no_connection_of_a_user() {
    for hosts in [1, 64, 5_000] {
        let member = &mut Member::new(200);
        let known = Vec::from_iter((0..100).map(|_| member.log_in("ann", 1)));
        (0..3_000).for_each(|count| _ = member.connect(2 + count % hosts));
        assert!(member.closed().iter().all(|id| !known.contains(id)));
        assert!(member.ledger.total(Connections) <= 200);
    }
}

#[test]
fn without_users_silent_connections_give_way_first() {
    let member = &mut Member::new(20);
    member.ledger.require_logins(false);
    let busy = Vec::from_iter((0..10).map(|_| member.connect(1)));
    busy.iter().for_each(|id| member.ledger.begin_request(*id));
    (2..100).for_each(|host| _ = member.connect(host));
    assert!(member.closed().iter().all(|id| !busy.contains(id)));
}

#[test]
fn a_flood_from_one_host_leaves_another_stranger_time_to_log_in() {
    let member = &mut Member::new(200);
    let newcomer = member.connect(1);
    (0..3_000).for_each(|_| _ = member.connect(2));
    assert!(!member.closed().contains(&newcomer));
}

#[test]
fn silent_connections_of_many_hosts_give_way_to_a_login_in_progress() {
    let member = &mut Member::new(200);
    let newcomer = member.connect(1);
    member.ledger.begin_request(newcomer);
    (2..3_000).for_each(|host| _ = member.connect(host));
    assert!(!member.closed().contains(&newcomer));
}

#[test]
fn the_largest_user_loses_its_idle_connections_and_then_its_newest() {
    let member = &mut Member::new(6);
    let modest = member.log_in("bob", 9);
    let greedy = Vec::from_iter((0..5).map(|host| member.log_in("ann", host)));
    member.ledger.end_request(member.now, modest);
    member.ledger.end_request(member.now, greedy[1]);

    member.log_in("cat", 9);
    member.log_in("dan", 9);
    assert_eq!(member.closed(), [greedy[1], greedy[4]]);
    assert_eq!(member.ledger.shortage().map(|it| it.client.to_string()), Some("ann".into()));
}

#[test]
fn memory_counts_after_its_connection_has_closed_and_then_nothing_is_left() {
    let member = &mut Member::new(10);
    let id = member.connect(1);
    member.ledger.add(id, Requests, MIB);
    member.ledger.log_in(id, &"ann".into());
    member.ledger.close(id);
    assert_eq!([Connections, Requests].map(|it| member.ledger.total(it)), [0, MIB]);

    member.ledger.subtract(id, Requests, MIB);
    assert!(member.ledger.connections.is_empty() && member.ledger.holders.positions.is_empty());
}

#[test]
fn the_calls_of_a_closed_connection_stay_within_its_share() {
    let member = &mut Member::new(10);
    let left = member.log_in("ann", 1);
    member.ledger.add(left, Backlog, 1);
    member.ledger.close(left);
    assert!((0..100).any(|_| !member.respond(left, 4 * MIB)));

    let modest = member.log_in("bob", 2);
    assert!(member.respond(modest, 4 * MIB));
}

#[test]
fn a_new_connection_from_the_host_of_a_user_does_not_queue_with_other_strangers() {
    let member = &mut Member::new(10);
    let earlier = member.log_in("ann", 1);
    member.ledger.close(earlier);

    let [known, unknown] = [1, 2].map(|host| member.connect(host));
    let Account { share, client, .. } = member.ledger.account(known);
    assert_eq!((share, client), (Share::Returning, Client::User("ann".into())));
    assert!(member.ledger.is_stranger(known));
    assert_eq!(member.ledger.account(unknown).share, Share::Stranger);
}

#[test]
fn new_connections_cannot_bring_a_user_more_than_its_share() {
    let member = &mut Member::new(1_000);
    let upload_and_log_in = |_| {
        let id = member.connect(1);
        member.ledger.has_room(member.now, id, Requests, MIB).then(|| {
            member.ledger.add(id, Requests, MIB);
            member.ledger.log_in(id, &"greedy".into());
            id
        })
    };
    let greedy = Vec::from_iter((0..100).map_while(upload_and_log_in));
    assert!(greedy.len() < 24, "{}", greedy.len());
    let modest = member.log_in("greedy", 2);
    assert!(member.ledger.has_room(member.now, modest, Requests, MIB));

    let last = greedy[greedy.len() - 1];
    assert!(!member.ledger.is_stranger(last) && member.ledger.account(last).share == Share::Stranger);
    member.ledger.subtract(last, Requests, MIB);
    assert_eq!(member.ledger.account(last).share, Share::Ordinary);
}
