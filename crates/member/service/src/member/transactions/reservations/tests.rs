use super::super::service_work::branch;
use super::*;
use serde_json::json;
use synod_protocols::commit::Stamp;

const COORDINATOR: NodeId = NodeId(9);
const SERVICE: NodeId = NodeId(4);

/// Drives the reservations of one leader, and describes each batch of outputs in a line.
struct Leader {
    reservations: Reservations,
    epoch: u64,
    now: Time,
}

impl Leader {
    fn new(epoch: u64) -> Leader {
        Leader { reservations: Reservations::new(Time::ZERO, COORDINATOR, SERVICE), epoch, now: Time::ZERO }
    }

    fn txn(&self, number: u64) -> TxnId {
        TxnId { coordinator: COORDINATOR, epoch: self.epoch, number }
    }

    fn prepare(&mut self, number: u64, work: &str) -> String {
        let txn = self.txn(number);
        let stamp = Stamp { epoch: self.epoch, floor: txn };
        let work = Some(branch(&[json!(work)], "", 0));
        let message = Message::Prepare { stamp, txn, addresses: vec![], peers: vec![], incarnation: 0, work };
        describe(self.reservations.on_message(message, Duration::from_secs(5)))
    }

    fn decide(&mut self, txn: TxnId, decision: Decision) -> String {
        let stamp = Stamp { epoch: self.epoch, floor: txn };
        describe(self.reservations.on_message(Message::Decide { stamp, txn, decision }, Duration::ZERO))
    }

    fn reply(&mut self, exchange: Exchange, reply: Reply) -> String {
        describe(self.reservations.on_reply(self.now, exchange, reply))
    }

    fn vote(&mut self, number: u64, reply: Reply) -> String {
        self.reply(Exchange::Prepare(self.txn(number)), reply)
    }

    fn aborted(&mut self, txn: TxnId, reply: Reply) -> String {
        self.reply(Exchange::Decide(txn, Decision::Abort), reply)
    }

    /// Prepares a transaction, declines it, and answers the request for the reservations.
    fn decline_and_list(&mut self, number: u64, listed: &[TxnId]) -> String {
        self.prepare(number, "seat");
        assert_eq!(self.vote(number, sold_out()), "/prepared");
        self.reply(Exchange::Explain(self.txn(number)), list(listed))
    }
}

fn describe(outputs: Vec<Output>) -> String {
    let word = |output| match output {
        Output::Send(_, request) => request.path,
        Output::Tell(Message::Vote { vote: Vote::No { why }, .. }) => {
            format!("{why:?}").split(' ').next().unwrap().to_owned()
        }
        Output::Tell(Message::Vote { .. }) => "Yes".to_owned(),
        Output::Tell(message) => synod_protocols::Describe::name(&message).to_owned(),
        Output::Warn(_) => "warning".to_owned(),
    };
    outputs.into_iter().map(word).collect::<Vec<_>>().join(" ")
}

fn done() -> Reply {
    Reply::Done(None)
}

fn sold_out() -> Reply {
    Reply::Failed(Failure::Refused { status: 409, why: "sold out".into() })
}

fn bad_gateway() -> Reply {
    Reply::Failed(Failure::Error { status: 502, why: "bad gateway".into() })
}

fn list(listed: &[TxnId]) -> Reply {
    let names: Vec<String> = listed.iter().map(|txn| format!("{txn}/{}", SERVICE.0)).collect();
    Reply::Done(Some(json!({"prepared": names}).to_string().into()))
}

#[test]
fn an_ordinary_decline_takes_one_request() {
    let mut first = Leader::new(1);
    let mut established = Leader { now: Time::ZERO + INHERITANCE, ..Leader::new(7) };
    for leader in [&mut first, &mut established] {
        assert_eq!(leader.prepare(1, "seat"), "/prepare");
        assert_eq!(leader.vote(1, sold_out()), "Declined");
        assert!(leader.reservations.attempts.is_empty());
    }
}

#[test]
fn a_repeated_prepare_is_not_sent_again() {
    let mut leader = Leader::new(1);
    leader.prepare(1, "seat");
    assert_eq!(leader.prepare(1, "seat"), "");
    assert_eq!(leader.vote(1, done()), "Yes");
    assert_eq!(leader.prepare(1, "seat"), "");
}

#[test]
fn work_with_an_unknown_outcome_waits_for_its_abort() {
    for (reply, outputs) in [(bad_gateway(), "/abort Unavailable"), (Reply::Silence, "/abort")] {
        let mut leader = Leader::new(1);
        leader.prepare(1, "seat");
        assert_eq!(leader.vote(1, reply), outputs);
        assert_eq!(leader.prepare(2, "seat"), "");
        assert_eq!(leader.prepare(3, "other work"), "/prepare");
        assert_eq!(leader.aborted(leader.txn(1), bad_gateway()), "Unavailable warning");
        assert_eq!(leader.prepare(4, "seat"), "/abort");
        assert_eq!(leader.aborted(leader.txn(1), done()), "/prepare");
    }
}

#[test]
fn a_decline_beside_an_unfinished_abort_is_confirmed_after_it() {
    let mut leader = Leader::new(1);
    leader.prepare(1, "seat");
    leader.vote(1, done());
    assert_eq!(leader.decide(leader.txn(1), Decision::Abort), "/abort");
    assert_eq!(leader.prepare(2, "seat, computed again"), "/prepare");
    assert_eq!(leader.vote(2, sold_out()), "Conflict");
    assert_eq!(leader.prepare(3, "seat, computed again"), "");
    assert_eq!(leader.aborted(leader.txn(1), done()), "/prepare");
    assert_eq!(leader.vote(3, sold_out()), "Declined");
}

#[test]
fn a_decline_is_confirmed_if_an_abort_has_ended_during_its_prepare() {
    let mut leader = Leader::new(1);
    leader.decide(leader.txn(1), Decision::Abort);
    leader.prepare(2, "seat");
    leader.aborted(leader.txn(1), done());
    assert_eq!(leader.vote(2, sold_out()), "Conflict");
}

#[test]
fn later_aborts_do_not_hold_up_a_confirmation() {
    let mut leader = Leader::new(1);
    leader.decide(leader.txn(1), Decision::Abort);
    leader.prepare(2, "seat");
    leader.vote(2, sold_out());
    leader.prepare(3, "seat");
    leader.decide(leader.txn(4), Decision::Abort);
    assert_eq!(leader.aborted(leader.txn(1), done()), "/prepare");
    assert_eq!(leader.vote(3, sold_out()), "Declined");
}

#[test]
fn a_new_leader_ends_the_reservations_of_its_predecessor_before_it_confirms_a_decline() {
    for (decision, outputs) in [(Decision::Abort, "/abort"), (Decision::Commit, "/commit /prepare")] {
        let earlier = Leader::new(1).txn(8);
        let mut leader = Leader::new(2);
        assert_eq!(leader.decline_and_list(1, &[earlier]), "Ask Conflict");
        assert_eq!(leader.prepare(2, "seat"), "");
        assert_eq!(leader.decide(earlier, decision), outputs);
    }
}

#[test]
fn a_new_leader_confirms_a_decline_even_if_no_reservation_is_left() {
    let mut leader = Leader::new(2);
    assert_eq!(leader.decline_and_list(1, &[]), "Conflict");
    assert_eq!(leader.decline_and_list(2, &[]), "Declined");
}

#[test]
fn a_confirmation_that_meets_a_late_prepare_of_the_predecessor_does_not_count() {
    let mut leader = Leader::new(2);
    leader.decline_and_list(1, &[]);
    assert_eq!(leader.decline_and_list(2, &[Leader::new(1).txn(8)]), "Ask Conflict");
}

#[test]
fn a_refused_abort_is_forgotten_once_the_service_lists_no_reservation() {
    let mut leader = Leader::new(1);
    leader.decide(leader.txn(1), Decision::Abort);
    leader.aborted(leader.txn(1), sold_out());
    assert_eq!(leader.reply(Exchange::Sweep, list(&[leader.txn(1)])), "/abort Ask");
    leader.aborted(leader.txn(1), sold_out());
    assert_eq!(leader.reply(Exchange::Sweep, list(&[])), "");
    assert!(leader.reservations.attempts.is_empty());
}
