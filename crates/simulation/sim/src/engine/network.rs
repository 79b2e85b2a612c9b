//! The simulated network: one link per direction between two members, and the messages in flight.
//!
//! The sender is told when its connection to a peer opens, with the new session number, and when it is lost,
//! after a delay. With streams, a session delivers each message once and in order, and a lost message also
//! loses all later ones of the session. With datagrams, messages are independent.

use crate::engine::queue::{Due, Queue};
use crate::script::dice::{Purpose, dice, draw};
use crate::script::units::{Share, Span};
use crate::script::{Delay, NetworkChange, Script, Transport};

/// Maximum extra delay of a message that [`Conditions::late`] selects. It is longer than a machine needs to
/// crash and restart.
const LATE_MAX: Span = Span::secs(2);

/// Latency and fault rates of the network.
#[derive(Clone, Copy, Debug)]
struct Conditions {
    latency: Delay,
    loss: Share,
    duplicate: Share,
    reorder: Share,
    late: Share,
}

#[derive(Debug)]
pub(crate) struct Network {
    seed: u64,
    nodes: u8,
    transport: Transport,
    detect: Delay,
    /// Conditions at the start of the script.
    initial: Conditions,
    /// Current conditions.
    conditions: Conditions,
    links: Vec<Link>,
    flying: Vec<Option<Flying>>,
    free: Vec<u32>,
    sessions: u64,
    /// Number of messages sent. Messages are numbered from 1.
    pub(crate) messages: u64,
}

/// A message in flight. Its content is in a [`Flight`](super::flight::Flight).
#[derive(Clone, Copy, Debug)]
struct Flying {
    number: u64,
    from: u8,
    to: u8,
    session: u64,
    sent: u64,
    arrives: u64,
    /// True if the message was dropped after it was sent.
    lost: bool,
}

/// The link from one member to another.
#[derive(Clone, Copy, Debug)]
struct Link {
    cut: bool,
    /// Virtual time of the last cut, in nanoseconds.
    cut_at: Option<u64>,
    phase: Phase,
    /// Increases with every change of `phase`, so that events scheduled earlier are ignored.
    generation: u32,
    /// Number of the latest session.
    session: u64,
    /// Session whose messages are still delivered; 0 if none.
    alive: u64,
    /// Number of messages sent. It selects the random numbers for the next one.
    sent: u64,
    last_arrival: u64,
    /// Messages that are sent before the virtual time `held_until` leave `held_by` later, in nanoseconds.
    held_until: u64,
    held_by: u64,
    /// True if the sender has identified itself since its last start. Nothing is delivered before that.
    introduced: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// No connection, and the sender knows it.
    Down,
    Connecting,
    Up,
    /// The connection is lost, but the sender has not noticed.
    Broken,
}

/// Expected delivery of a message at the time of sending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// Arrives at this virtual time, in nanoseconds, unless the link changes before.
    Arrives(u64),
    /// Never arrives, for this reason.
    Lost(&'static str),
}

/// Result of [`Network::send`].
pub(crate) struct Sent {
    pub(crate) number: u64,
    pub(crate) fate: Fate,
    /// Slot for the message; `None` if it was lost at once.
    pub(crate) slot: Option<u32>,
    /// Number, fate and slot of a second copy, if the network duplicated the message.
    pub(crate) copy: Option<(u64, Fate, u32)>,
}

/// Result of [`Network::duplicate`].
pub(crate) struct Copied {
    /// Slot of the original.
    pub(crate) original: u32,
    /// Slot and number of the copy.
    pub(crate) slot: u32,
    pub(crate) number: u64,
    pub(crate) from: u8,
    pub(crate) to: u8,
    /// Time of arrival of the copy.
    pub(crate) arrives: u64,
}

/// Result of [`Network::arrive`].
pub(crate) enum Arrival {
    /// The message arrives, and its slot is free.
    Message { number: u64, from: u8, to: u8 },
    /// The message was lost on its way.
    Lost { number: u64, why: &'static str },
    /// Nothing to do: the message was delayed or was already dropped.
    Nothing,
}

impl Network {
    /// `nodes` is the maximum number of members.
    pub(crate) fn new(script: &Script, nodes: u8) -> Network {
        let initial = Conditions {
            latency: script.latency,
            loss: script.loss,
            duplicate: script.duplicate,
            reorder: script.reorder,
            late: script.late,
        };
        let link = Link {
            cut: false,
            cut_at: None,
            phase: Phase::Down,
            generation: 0,
            session: 0,
            alive: 0,
            sent: 0,
            last_arrival: 0,
            held_until: 0,
            held_by: 0,
            introduced: false,
        };
        Network {
            seed: script.seed,
            nodes,
            transport: script.transport,
            detect: script.detect,
            initial,
            conditions: initial,
            links: vec![link; usize::from(nodes).pow(2)],
            flying: Vec::new(),
            free: Vec::new(),
            sessions: 0,
            messages: 0,
        }
    }

    fn at(&self, from: u8, to: u8) -> usize {
        usize::from(from) * usize::from(self.nodes) + usize::from(to)
    }

    fn link(&mut self, from: u8, to: u8) -> &mut Link {
        let at = self.at(from, to);
        &mut self.links[at]
    }

    pub(crate) fn change(&mut self, change: NetworkChange) {
        match change {
            NetworkChange::Latency(delay) => self.conditions.latency = delay,
            NetworkChange::Loss(share) => self.conditions.loss = share,
            NetworkChange::Duplicate(share) => self.conditions.duplicate = share,
            NetworkChange::Reorder(share) => self.conditions.reorder = share,
            NetworkChange::Late(share) => self.conditions.late = share,
        }
    }

    /// Holds back each message that is sent on a link before the virtual time `until`, for `by` nanoseconds.
    /// Later datagrams overtake it, and it survives a cut that heals before it leaves.
    pub(crate) fn hold(&mut self, from: u8, to: u8, by: u64, until: u64) {
        let link = self.link(from, to);
        link.held_by = by;
        link.held_until = until;
    }

    /// Ends loss, duplication, reordering and holding, and restores the latency that the script began with.
    pub(crate) fn clear_faults(&mut self) {
        self.links.iter_mut().for_each(|link| link.held_until = 0);
        let none = Share(0);
        self.conditions =
            Conditions { loss: none, duplicate: none, reorder: none, late: none, ..self.initial };
    }

    /// Number of messages that were sent and have not reached their time of arrival.
    pub(crate) fn in_flight(&self) -> usize {
        self.flying.len() - self.free.len()
    }

    /// Sends a message. The caller stores its content in the slots of the result.
    pub(crate) fn send(&mut self, now: u64, from: u8, to: u8, queue: &mut Queue) -> Sent {
        self.messages += 1;
        let number = self.messages;
        let at = self.at(from, to);
        let link = &mut self.links[at];
        link.sent += 1;
        let streams = self.transport == Transport::Streams;
        if !link.introduced || streams && link.phase != Phase::Up {
            let why = if link.cut { "cut" } else { "no connection" };
            return Sent { number, fate: Fate::Lost(why), slot: None, copy: None };
        }
        if link.cut {
            return Sent { number, fate: Fate::Lost("cut"), slot: None, copy: None };
        }
        let mut rng = dice(self.seed, Purpose::Message, from.into(), to.into(), link.sent);
        let conditions = self.conditions;
        let happens = |share: Share, rng: &mut synod_protocols::Rng| {
            share.0 > 0 && rng.chance(share.0.into(), 1_000_000)
        };
        let sent = if now < link.held_until { now + link.held_by } else { now };
        let mut arrives = sent + draw(conditions.latency, &mut rng);
        if happens(conditions.loss, &mut rng) {
            if streams {
                self.break_link(from, to, arrives, queue);
            }
            return Sent { number, fate: Fate::Lost("loss"), slot: None, copy: None };
        }
        // Adds up to eight latencies, so that later messages overtake it.
        if happens(conditions.reorder, &mut rng) {
            arrives += (0..rng.between(1, 8)).map(|_| draw(conditions.latency, &mut rng)).sum::<u64>();
        } else if happens(conditions.late, &mut rng) {
            arrives += rng.below(LATE_MAX.0);
        } else if streams || sent == now {
            arrives = arrives.max(link.last_arrival + 1);
            link.last_arrival = arrives;
        }
        let session = link.session;
        let copy = happens(conditions.duplicate, &mut rng).then(|| {
            let arrives = arrives + draw(conditions.latency, &mut rng);
            let flying = Flying { number: number + 1, from, to, session, sent, arrives, lost: false };
            self.messages += 1;
            (number + 1, Fate::Arrives(arrives), self.launch(flying, queue))
        });
        let slot = self.launch(Flying { number, from, to, session, sent, arrives, lost: false }, queue);
        Sent { number, fate: Fate::Arrives(arrives), slot: Some(slot), copy }
    }

    /// Schedules the arrival of a message. Returns its slot.
    fn launch(&mut self, flying: Flying, queue: &mut Queue) -> u32 {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.flying.push(None);
            (self.flying.len() - 1) as u32
        });
        queue.push(flying.arrives, Due::Arrival { slot });
        self.flying[slot as usize] = Some(flying);
        slot
    }

    /// Handles the arrival event of the message in `slot`.
    pub(crate) fn arrive(&mut self, now: u64, slot: u32, queue: &mut Queue) -> Arrival {
        let flying = self.flying[slot as usize].expect("an arrival has its message");
        let Flying { number, from, to, session, sent, arrives, lost } = flying;
        if arrives > now {
            queue.push(arrives, Due::Arrival { slot });
            return Arrival::Nothing;
        }
        let link = &self.links[self.at(from, to)];
        let arrival = if lost {
            Arrival::Nothing
        } else if link.cut || link.cut_at.is_some_and(|cut| cut >= sent) {
            Arrival::Lost { number, why: "link cut" }
        } else if self.transport == Transport::Streams && session != link.alive {
            Arrival::Lost { number, why: "connection lost" }
        } else {
            Arrival::Message { number, from, to }
        };
        self.free.push(slot);
        self.flying[slot as usize] = None;
        arrival
    }

    /// Cuts or heals one direction. Returns false if there was nothing to change.
    pub(crate) fn set_cut(&mut self, now: u64, from: u8, to: u8, cut: bool, queue: &mut Queue) -> bool {
        let link = self.link(from, to);
        if link.cut == cut {
            return false;
        }
        link.cut = cut;
        if cut {
            link.cut_at = Some(now);
            link.alive = 0;
            let mut rng = self.link_dice(from, to);
            let noticed = now + draw(self.detect, &mut rng);
            self.break_link(from, to, noticed, queue);
        }
        true
    }

    /// Breaks the connection. The sender notices at the virtual time `noticed`.
    fn break_link(&mut self, from: u8, to: u8, noticed: u64, queue: &mut Queue) {
        let link = self.link(from, to);
        match link.phase {
            Phase::Up => {
                link.phase = Phase::Broken;
                link.generation += 1;
                queue.push(noticed, Due::LinkDown { from, to, generation: link.generation });
            }
            Phase::Connecting => {
                link.phase = Phase::Down;
                link.generation += 1;
            }
            Phase::Down | Phase::Broken => {}
        }
    }

    /// Opens a connection if there is none, the link is not cut, and `possible` is true.
    pub(crate) fn connect(&mut self, now: u64, from: u8, to: u8, possible: bool, queue: &mut Queue) {
        let link = self.link(from, to);
        if !possible || link.cut || link.phase != Phase::Down {
            return;
        }
        link.phase = Phase::Connecting;
        link.generation += 1;
        let generation = link.generation;
        let mut rng = self.link_dice(from, to);
        let latency = self.conditions.latency;
        let up = now + draw(latency, &mut rng) + draw(latency, &mut rng);
        queue.push(up, Due::LinkUp { from, to, generation });
    }

    /// Delivers the messages of `from` without a connection, as datagrams need.
    pub(crate) fn introduce(&mut self, from: u8) {
        (0..self.nodes).for_each(|to| self.link(from, to).introduced = true);
    }

    /// Completes a connection and returns its session number. Returns `None` if the link has changed since.
    pub(crate) fn on_link_up(&mut self, from: u8, to: u8, generation: u32) -> Option<u64> {
        let session = self.sessions + 1;
        let link = self.link(from, to);
        if link.generation != generation {
            return None;
        }
        (link.phase, link.introduced) = (Phase::Up, true);
        (link.session, link.alive) = (session, session);
        self.sessions = session;
        Some(session)
    }

    /// Tells the sender that its connection is lost. Returns false if the link has changed since.
    pub(crate) fn on_link_down(&mut self, from: u8, to: u8, generation: u32) -> bool {
        let link = self.link(from, to);
        if link.generation != generation {
            return false;
        }
        link.phase = Phase::Down;
        link.generation += 1;
        true
    }

    /// Closes a crashed member's connections. Messages that it sent still arrive; with streams, messages to
    /// it are lost. Its peers notice after one latency, because the operating system closes the connections.
    pub(crate) fn on_crash(&mut self, now: u64, member: u8, queue: &mut Queue) {
        for peer in (0..self.nodes).filter(|peer| *peer != member) {
            let own = self.link(member, peer);
            (own.phase, own.introduced) = (Phase::Down, false);
            own.generation += 1;
            self.link(peer, member).alive = 0;
            let mut rng = self.link_dice(peer, member);
            let noticed = now + draw(self.conditions.latency, &mut rng);
            self.break_link(peer, member, noticed, queue);
        }
    }

    fn link_dice(&mut self, from: u8, to: u8) -> synod_protocols::Rng {
        let seed = self.seed;
        let generation = self.link(from, to).generation;
        dice(seed, Purpose::Link, from.into(), to.into(), generation.into())
    }

    /// Drops all messages in flight from a member, as when another process takes over its connections.
    pub(crate) fn lose_all_from(&mut self, from: u8) {
        self.flying
            .iter_mut()
            .flatten()
            .filter(|flying| flying.from == from)
            .for_each(|flying| flying.lost = true);
    }

    pub(crate) fn is_cut(&self, from: u8, to: u8) -> bool {
        self.links[self.at(from, to)].cut
    }

    /// Returns all directions that are cut.
    pub(crate) fn cuts(&self) -> impl Iterator<Item = (u8, u8)> {
        let nodes = self.nodes;
        (0..nodes)
            .flat_map(move |a| (0..nodes).map(move |b| (a, b)))
            .filter(|(a, b)| self.links[self.at(*a, *b)].cut)
    }

    fn flying_mut(&mut self, number: u64) -> Option<&mut Flying> {
        self.flying.iter_mut().flatten().find(|flying| flying.number == number && !flying.lost)
    }

    /// Drops a message; `None` if it is not in flight. With streams, this also breaks the connection.
    pub(crate) fn lose(&mut self, now: u64, number: u64, queue: &mut Queue) -> Option<()> {
        let flying = self.flying_mut(number)?;
        flying.lost = true;
        let from = flying.from;
        let to = flying.to;
        let session = flying.session;
        if self.transport == Transport::Streams && self.link(from, to).session == session {
            self.link(from, to).alive = 0;
            self.break_link(from, to, now, queue);
        }
        Some(())
    }

    /// Delays a message in flight, and with streams also the later ones on the same link. Returns the new
    /// time of arrival.
    pub(crate) fn delay(&mut self, number: u64, by: u64) -> Option<u64> {
        let flying = self.flying_mut(number)?;
        flying.arrives += by;
        let from = flying.from;
        let to = flying.to;
        let arrives = flying.arrives;
        if self.transport == Transport::Streams {
            let link = self.link(from, to);
            link.last_arrival = link.last_arrival.max(arrives);
            let mut behind: Vec<&mut Flying> = self
                .flying
                .iter_mut()
                .flatten()
                .filter(|other| (other.from, other.to) == (from, to) && other.number > number)
                .collect();
            behind.sort_by_key(|other| other.number);
            let mut last = arrives;
            for other in behind {
                last = other.arrives.max(last + 1);
                other.arrives = last;
            }
            self.link(from, to).last_arrival = last;
        }
        Some(arrives)
    }

    /// Duplicates a message in flight. The caller copies its content to the new slot.
    pub(crate) fn duplicate(&mut self, number: u64, queue: &mut Queue) -> Option<Copied> {
        let is_meant = |flying: &Flying| flying.number == number && !flying.lost;
        let original = self.flying.iter().position(|flying| flying.as_ref().is_some_and(is_meant))?;
        let flying = self.flying[original]?;
        self.messages += 1;
        let number = self.messages;
        let from = flying.from;
        let to = flying.to;
        let arrives = flying.arrives + 1;
        let slot = self.launch(Flying { number, arrives, ..flying }, queue);
        Some(Copied { original: original as u32, slot, number, from, to, arrives })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::flight::Flight;

    /// A network with the messages that it carries.
    struct Carrier {
        network: Network,
        flight: Flight<u32>,
    }

    impl std::ops::Deref for Carrier {
        type Target = Network;

        fn deref(&self) -> &Network {
            &self.network
        }
    }

    impl std::ops::DerefMut for Carrier {
        fn deref_mut(&mut self) -> &mut Network {
            &mut self.network
        }
    }

    impl Carrier {
        fn send(&mut self, now: u64, from: u8, to: u8, message: u32, queue: &mut Queue) -> (u64, Fate) {
            let Sent { number, fate, slot, copy } = self.network.send(now, from, to, queue);
            let slots = slot.into_iter().chain(copy.map(|(_, _, slot)| slot));
            slots.for_each(|slot| self.flight.put(slot, message));
            (number, fate)
        }
    }

    fn network(text: &str) -> (Carrier, Queue) {
        let script: Script = format!("synod-script 1\nnodes 2\n{text}").parse().expect("a script");
        let network = Network::new(&script, script.size());
        (Carrier { network, flight: Flight::new(|_, _| {}) }, Queue::default())
    }

    /// Runs to the end. Returns the delivered messages, the reasons for losses, and the number of lost
    /// connections.
    fn drain(network: &mut Carrier, queue: &mut Queue) -> (Vec<u32>, Vec<&'static str>, u32) {
        let mut arrived = Vec::new();
        let mut lost = Vec::new();
        let mut downs = 0;
        while let Some((now, due)) = queue.pop(u64::MAX) {
            match due {
                Due::Arrival { slot } => match network.arrive(now, slot, queue) {
                    Arrival::Message { .. } => arrived.push(network.flight.take(slot)),
                    Arrival::Lost { why, .. } => lost.push(why),
                    Arrival::Nothing => {}
                },
                Due::LinkUp { from, to, generation } => drop(network.on_link_up(from, to, generation)),
                Due::LinkDown { from, to, generation } => {
                    downs += u32::from(network.on_link_down(from, to, generation))
                }
                other => unreachable!("{other:?}"),
            }
        }
        (arrived, lost, downs)
    }

    fn connected(text: &str) -> (Carrier, Queue) {
        let (mut network, mut queue) = network(text);
        network.connect(0, 0, 1, true, &mut queue);
        drain(&mut network, &mut queue);
        (network, queue)
    }

    #[test]
    fn a_stream_keeps_its_order() {
        let (mut network, mut queue) = connected("latency 1ms..50ms");
        for i in 0..100 {
            network.send(1000 + u64::from(i), 0, 1, i, &mut queue);
        }
        assert_eq!(drain(&mut network, &mut queue).0, (0..100).collect::<Vec<_>>());
    }

    #[test]
    fn a_message_lost_from_a_stream_takes_the_connection_along() {
        let (mut network, mut queue) = connected("loss 20%");
        for i in 0..100 {
            network.send(1000 + u64::from(i), 0, 1, i, &mut queue);
        }
        let (arrived, _, downs) = drain(&mut network, &mut queue);
        assert_eq!(arrived, (0..arrived.len() as u32).collect::<Vec<_>>());
        assert!(arrived.len() < 60);
        assert_eq!(downs, 1);
    }

    #[test]
    fn datagrams_are_lost_repeated_and_overtaken_one_by_one() {
        let (mut network, mut queue) = connected("transport datagrams\nloss 10%\nduplicate 10%\nreorder 10%");
        for i in 0..1000 {
            network.send(u64::from(i) * 1_000_000, 0, 1, i, &mut queue);
        }
        let (arrived, _, downs) = drain(&mut network, &mut queue);
        let mut distinct = arrived.clone();
        distinct.sort_unstable();
        assert_ne!(arrived, distinct, "some are overtaken");
        let total = distinct.len();
        distinct.dedup();
        assert!((850..950).contains(&distinct.len()), "{}", distinct.len());
        assert!((50..150).contains(&(total - distinct.len())));
        assert_eq!(downs, 0);
    }

    #[test]
    fn a_cut_link_loses_messages_in_flight_and_is_noticed_later() {
        let (mut network, mut queue) = connected("detect 100ms");
        network.send(1000, 0, 1, 1, &mut queue);
        assert!(network.set_cut(2000, 0, 1, true, &mut queue));
        assert_eq!(network.send(3000, 0, 1, 2, &mut queue).1, Fate::Lost("cut"));
        assert!(network.set_cut(4000, 0, 1, false, &mut queue));
        // The link is healed, but the old connection is gone and the sender has not noticed.
        assert_eq!(network.send(5000, 0, 1, 3, &mut queue).1, Fate::Lost("no connection"));
        let (arrived, lost, downs) = drain(&mut network, &mut queue);
        assert_eq!((arrived, lost, downs), (vec![], vec!["link cut"], 1));
        network.connect(Span::secs(1).0, 0, 1, true, &mut queue);
        drain(&mut network, &mut queue);
        network.send(Span::secs(2).0, 0, 1, 4, &mut queue);
        assert_eq!(drain(&mut network, &mut queue).0, [4]);
    }

    #[test]
    fn messages_from_a_crashed_member_arrive_and_messages_to_it_are_lost() {
        let (mut network, mut queue) = connected("latency 10ms");
        network.connect(0, 1, 0, true, &mut queue);
        drain(&mut network, &mut queue);
        network.send(1000, 0, 1, 1, &mut queue);
        network.send(1000, 1, 0, 2, &mut queue);
        network.on_crash(2000, 1, &mut queue);
        let (arrived, lost, _) = drain(&mut network, &mut queue);
        assert_eq!((arrived, lost), (vec![2], vec!["connection lost"]));
    }

    #[test]
    fn a_held_datagram_is_overtaken_and_survives_a_cut_but_a_stream_keeps_its_order() {
        for (transport, is_cut, order) in [("datagrams", true, [2, 1]), ("streams", false, [1, 2])] {
            let (mut network, mut queue) = connected(&format!("transport {transport}"));
            network.hold(0, 1, Span::secs(1).0, 2000);
            network.send(1000, 0, 1, 1, &mut queue);
            network.set_cut(2000, 0, 1, is_cut, &mut queue);
            network.set_cut(3000, 0, 1, false, &mut queue);
            network.send(4000, 0, 1, 2, &mut queue);
            assert_eq!(drain(&mut network, &mut queue).0, order, "{transport}");
        }
    }

    #[test]
    fn single_messages_can_be_lost_delayed_and_repeated() {
        let (mut network, mut queue) = connected("transport datagrams\nlatency 10ms");
        let numbers: Vec<u64> = (0..3).map(|i| network.send(1000, 0, 1, i, &mut queue).0).collect();
        assert_eq!(network.lose(2000, numbers[0], &mut queue), Some(()));
        assert_eq!(network.lose(2000, numbers[0], &mut queue), None);
        assert!(network.delay(numbers[1], 5_000_000).is_some());
        let copied = network.duplicate(numbers[2], &mut queue).expect("it is in flight");
        network.flight.put(copied.slot, 2);
        assert_eq!(drain(&mut network, &mut queue).0, [2, 2, 1]);
    }
}
