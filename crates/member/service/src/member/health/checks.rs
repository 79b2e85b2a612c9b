//! The findings that follow from one member's own facts.

use super::facts::{
    BackupFacts, CertificateFile, ClockFacts, DiskFacts, Exposure, Facts, LoadFacts, WorkFacts,
};
use super::findings::*;
use crate::member::SpaceLimit;
use crate::member::progress::Stall;
use crate::member::quotas::{Exhaustion, Unit};
use crate::member::standing::GroupRejection;
use std::ops::Range;
use std::time::Duration;
use synod_api::units::{duration, size};
use synod_replica::Readiness;

// The thresholds of the findings.
const SLOW_SYNC: Duration = Duration::from_millis(50);
const SLOW_EVENT_LOOP: Duration = Duration::from_millis(50);
const QUOTA_PERCENT: u64 = 80;
const FAILURES_MIN: u64 = 10;
const LEADER_CHANGES_MAX: u64 = 5;
const MOVES_UNDONE_MAX: u64 = 3;
const CERTIFICATE_NOTICE: Duration = Duration::from_secs(30 * 86_400);
/// Part of a certificate's lifetime that its notice may be, as a divisor. Tools renew it at the last third.
const CERTIFICATE_NOTICE_DIVISOR: u32 = 4;
/// Time that a member gets for its first backup after a start.
const FIRST_BACKUP_TIME: Duration = Duration::from_secs(1_800);
const TRANSACTION_AGE_MAX: Duration = Duration::from_secs(120);
const MOVE_WAIT_MAX: Duration = Duration::from_secs(5);
const FREEZE_MAX: Duration = Duration::from_secs(30);
const REMOVAL_TIME_MAX: Duration = Duration::from_secs(6 * 3_600);

/// Findings with their evidence.
type Found = Vec<(Kind, String)>;

pub(super) fn check(facts: &Facts) -> Found {
    let mut found = Found::new();
    found.extend(check_progress(facts));
    found.extend(check_integrity(facts));
    check_speed(&facts.disk, &facts.load, &mut found);
    check_space(&facts.disk, facts.unready, &mut found);
    check_shares(facts, &mut found);
    found.extend(check_clock(&facts.clock));
    found.extend(check_certificates(&facts.host.certificates, facts.clock.time));
    check_ports(&facts.host.exposure, facts.lacks_authentication, &mut found);
    found.extend(check_backups(&facts.backups, facts.clock.time));
    check_transactions(&facts.work, &mut found);
    check_sagas(&facts.work, &mut found);
    check_groups(&facts.work, &mut found);
    found.extend(check_recovery(&facts.work));
    // A member that is behind may only lack the entry that has finalized the upgrade.
    found.extend(facts.pending_upgrade.clone().filter(|_| facts.is_ready()).map(|it| (UPGRADE_PENDING, it)));
    found
}

fn check_progress(facts: &Facts) -> Option<(Kind, String)> {
    Some(match (facts.stall, &facts.disk.storage_stall, facts.unready) {
        (Some(stall @ Stall::Disk(_)), ..) => (DISK_STALLED, sentence(stall)),
        (_, Some(why), _) => (DISK_STALLED, sentence(why)),
        (Some(stall), ..) => (MEMBER_STALLED, sentence(stall)),
        (.., Some(why @ Readiness::CatchingUp { .. })) => (MEMBER_BEHIND, sentence(why)),
        _ => (MEMBER_BEHIND, sentence(facts.missing_data.as_ref()?)),
    })
}

fn check_integrity(facts: &Facts) -> Option<(Kind, String)> {
    let cause = || sentence(facts.repair_cause.as_deref().unwrap_or("its log names the damaged files"));
    let repairs = facts.recent_repairs;
    Some(match facts.unready {
        Some(Readiness::Abstaining) => (LOG_DAMAGED, sentence("it may have lost its vote, so it abstains")),
        Some(why) if why == Readiness::Corrupt || why.is_repair_blocked() => (CORRUPT, sentence(why)),
        Some(Readiness::Repairing { .. }) => (REPAIRING, cause()),
        _ if facts.host.is_repairing => (REPAIRING, cause()),
        _ if repairs > 0 => (REPAIRED, format!("Repairs in the last day: {repairs}. {}", cause())),
        _ => return None,
    })
}

fn check_speed(disk: &DiskFacts, load: &LoadFacts, found: &mut Found) {
    let LoadFacts { lag, served, failed, leader_changes, .. } = *load;
    if let Some(sync) = disk.typical_sync.filter(|it| *it >= SLOW_SYNC) {
        found.push((DISK_SLOW, format!("A sync of its log typically takes {}.", duration(sync))));
    }
    if disk.has_declined_leadership {
        found.push((LEADERSHIP_DECLINED, sentence("its disk was much slower than those of its followers")));
    }
    if let Some(lag) = lag.filter(|it| *it >= SLOW_EVENT_LOOP) {
        found.push((OVERLOADED, format!("Its event loop is typically {} late.", duration(lag))));
    }
    if failed >= FAILURES_MIN.max(served / 100) {
        let all = served + failed;
        found.push((REQUESTS_FAILING, format!("It could not serve {failed} of {all} requests in a minute.")));
    }
    if leader_changes > LEADER_CHANGES_MAX {
        found.push((LEADER_CHANGING, format!("It has changed {leader_changes} times in 15 minutes.")));
    }
}

fn check_space(disk: &DiskFacts, unready: Option<Readiness>, found: &mut Found) {
    let free = disk.measured.space.free;
    let space = || format!("It has {} free, and needs {}.", size(free), size(disk.reserve));
    if disk.is_low || unready == Some(Readiness::DiskFull) {
        let effect = if disk.reached.is_some() { "refuses" } else { "still accepts" };
        found.push((DISK_FULL, format!("{} The group {effect} additional data.", space())));
    } else if free < disk.reserve.saturating_add(disk.reserve / 2) {
        found.push((DISK_FILLING, space()));
    }

    let quotas = [
        (SpaceLimit::Quota, disk.measured.state_bytes, disk.quota),
        (SpaceLimit::IndexQuota, disk.measured.index_bytes, disk.index_quota),
    ];
    let near = quotas.into_iter().find(|(_, used, quota)| *quota > 0 && *used > quota / 100 * QUOTA_PERCENT);
    let usage = near.map(|(limit, used, quota)| {
        format!("It uses {}, and `{}` is {}.", size(used), limit.name(), size(quota))
    });
    if matches!(disk.reached, Some(SpaceLimit::Quota | SpaceLimit::IndexQuota)) {
        found.push((QUOTA_EXCEEDED, usage.unwrap_or_else(|| sentence("the alarm NOSPACE is raised"))));
    } else {
        found.extend(usage.map(|usage| (QUOTA_NEAR, usage)));
    }
}

fn check_shares(facts: &Facts, found: &mut Found) {
    let describe = |it: &Exhaustion| {
        let [held, capacity] = [it.held, it.capacity].map(|amount| match it.unit {
            Unit::Records => amount.to_string(),
            Unit::Bytes => size(amount),
        });
        format!("Of {}, {} holds {held} of {capacity}.", it.resource, it.holder)
    };
    let (full, shared): (Vec<_>, Vec<_>) = facts.quotas.iter().cloned().partition(|it| it.is_full);
    found.extend(facts.work.orders.as_ref().map(|it| (ORDERS_FILLING, describe(it))));
    for (kind, resources) in
        [(LIMIT_EXHAUSTED, &full), (SHARE_EXHAUSTED, &shared), (MEMBER_SHARE_EXHAUSTED, &facts.own_resources)]
    {
        if !resources.is_empty() {
            found.push((kind, Vec::from_iter(resources.iter().map(describe)).join(" ")));
        }
    }
}

fn check_clock(clock: &ClockFacts) -> Option<(Kind, String)> {
    let error_us = clock.ahead_us.unsigned_abs();
    let kind = if clock.is_wrong {
        CLOCK_WRONG
    } else {
        (error_us > clock.error_us_max?).then_some(CLOCK_DRIFTING)?
    };
    let direction = if clock.ahead_us < 0 { "behind" } else { "ahead" };
    Some((kind, format!("It is {} {direction}.", duration(Duration::from_micros(error_us)))))
}

/// Reports the most urgent of the certificates that need to be replaced.
fn check_certificates(certificates: &[CertificateFile], now: Duration) -> Option<(Kind, String)> {
    let is_due = |validity: &Range<Duration>| {
        let lifetime = validity.end.saturating_sub(validity.start);
        validity.end.saturating_sub(now) <= CERTIFICATE_NOTICE.min(lifetime / CERTIFICATE_NOTICE_DIVISOR)
    };
    let due = certificates.iter().filter(|it| it.validity.as_ref().is_none_or(is_due));
    let first = due.min_by_key(|it| it.expiry().unwrap_or(now))?;
    let (kind, problem) = match first.expiry() {
        None => (CERTIFICATE_EXPIRING, "cannot be read".to_owned()),
        Some(end) if end <= now => (CERTIFICATE_EXPIRED, format!("expired {} ago", duration(now - end))),
        Some(end) => (CERTIFICATE_EXPIRING, format!("expires in {}", duration(end - now))),
    };
    Some((kind, format!("Its `{}` {problem}.", first.option)))
}

fn check_ports(exposure: &Exposure, lacks_authentication: bool, found: &mut Found) {
    let mut open = Vec::new();
    if lacks_authentication && !exposure.client_ports.is_empty() {
        let ports = exposure.client_ports.join(", ");
        let evidence = format!("Authentication is not enabled, and no certificate is needed at {ports}.");
        match exposure.allows_unauthenticated {
            true => open.push(evidence),
            false => found.push((LOOPBACK_ONLY, evidence)),
        }
    }
    open.extend(exposure.peer_port.map(|port| format!("Peers need no certificate or secret at {port}.")));
    if !open.is_empty() {
        found.push((PORT_OPEN, open.join(" ")));
    }
}

fn check_backups(backups: &BackupFacts, now: Duration) -> Option<(Kind, String)> {
    let age_max = backups.interval?.saturating_mul(2);
    let age = backups.stats.last_success.map(|time| now.saturating_sub(time));
    let problem = if backups.stats.last_failure > backups.stats.last_success {
        "Its last scheduled backup has failed"
    } else if backups.uptime > FIRST_BACKUP_TIME && age.is_none_or(|age| age > age_max) {
        "Its scheduled backup is overdue"
    } else {
        return None;
    };
    let newest = age.map_or("it has none".to_owned(), |age| format!("its newest is {} old", duration(age)));
    Some((BACKUP_FAILED, format!("{problem}, and {newest}.")))
}

fn check_recovery(work: &WorkFacts) -> Option<(Kind, String)> {
    Some(match work.suspension {
        Some(GroupRejection::Fenced) => (MEMBER_FENCED, sentence("its group was recovered without it")),
        Some(_) => {
            (RECOVERY_UNFINISHED, sentence("it serves no clients until all other groups have responded"))
        }
        None if work.undecided == 0 => return None,
        None => (RECOVERY_UNDECIDED, format!("Transactions that need your decision: {}.", work.undecided)),
    })
}

fn check_transactions(work: &WorkFacts, found: &mut Found) {
    if work.has_inactive_participants {
        found.push((PARTICIPANTS_INACTIVE, "Transactions and sagas that need one fail.".to_owned()));
    }
    if !work.lacking_credentials.is_empty() {
        let names = work.lacking_credentials.join(", ");
        found.push((CREDENTIALS_MISSING, format!("Since the restore, nothing is sent to: {names}.")));
    }
    if work.unfinished.oldest > TRANSACTION_AGE_MAX {
        found
            .push((TRANSACTION_STUCK, format!("It has been open for {}.", duration(work.unfinished.oldest))));
    }
    if work.heuristic_damage > 0 {
        let evidence =
            format!("Branches with the wrong outcome in the last hour: {}.", work.heuristic_damage);
        found.push((TRANSACTION_DAMAGED, evidence));
    }
}

/// The console turns the commands in this evidence into links.
fn check_sagas(work: &WorkFacts, found: &mut Found) {
    let stuck = work.unfinished.services.iter().filter(|(_, load)| load.stuck > 0);
    let stuck = Vec::from_iter(stuck.map(|(service, load)| format!("{} at `{service}`", load.stuck)));
    if !stuck.is_empty() {
        let oldest =
            work.unfinished.stuck_saga.map(|saga| format!("`synod saga show {saga}` shows the oldest. "));
        let steps = format!("Steps that can neither finish nor be given up: {}.", stuck.join(", "));
        found.push((SAGA_STUCK, oldest.unwrap_or_default() + &steps));
    }

    let describe = |(service, limit): &(String, synod_keyspaces::Limit)| {
        let command = format!("synod saga list --state open --service {service}");
        format!("`{service}` has reached `{}`: see `{command}`.", limit.name())
    };
    if !work.full_services.is_empty() {
        found.push((SAGA_LIMIT, Vec::from_iter(work.full_services.iter().map(describe)).join(" ")));
    }
}

fn check_groups(work: &WorkFacts, found: &mut Found) {
    if work.frozen_for > FREEZE_MAX {
        found.push((RANGE_FROZEN, format!("Its keys have been blocked for {}.", duration(work.frozen_for))));
    }
    if let Some(what) = work.unfinished.move_wait.filter(|_| work.move_waits_for > MOVE_WAIT_MAX) {
        found.push((MOVE_WAITING, format!("It waits for {what}.")));
    }
    if work.moves_undone > MOVES_UNDONE_MAX {
        found.push((MOVES_UNDONE, format!("{} moves were undone in 15 minutes.", work.moves_undone)));
    }
    if work.draining_for > REMOVAL_TIME_MAX {
        found.push((REMOVAL_SLOW, format!("It has lasted for {}.", duration(work.draining_for))));
    }
    if work.lacks_users {
        found.push((
            USERS_STALE,
            sentence("its copy is outdated, so it sends all clients to the first group"),
        ));
    }
}

fn sentence(text: impl ToString) -> String {
    let mut text = text.to_string() + ".";
    if let Some(first) = text.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_protocols::saga::Load;

    const DAY: Duration = Duration::from_secs(86_400);

    fn certificate(first_day: u32, last_day: u32) -> CertificateFile {
        CertificateFile { option: "cert-file", validity: Some(first_day * DAY..last_day * DAY) }
    }

    fn exhaustion(is_full: bool) -> Exhaustion {
        Exhaustion { resource: "", unit: Unit::Records, holder: String::new(), held: 1, capacity: 2, is_full }
    }

    fn healthy() -> Facts {
        let disk = DiskFacts { reserve: 1_000, quota: 1_000, index_quota: 1_000, ..DiskFacts::default() };
        let mut facts = Facts { disk, ..Facts::default() };
        facts.disk.measured.space.free = 1_500;
        facts.load = LoadFacts { served: 2_000, failed: 19, leader_changes: 5, ..LoadFacts::default() };
        facts.clock = ClockFacts { time: 10 * DAY, is_wrong: false, ahead_us: 5, error_us_max: Some(5) };
        facts.host.certificates = vec![certificate(0, 365)];
        facts.host.exposure.client_ports = vec!["0.0.0.0:2379".to_owned()];
        facts.backups = BackupFacts { interval: Some(DAY), uptime: DAY, ..facts.backups };
        facts.backups.stats.last_success = Some(8 * DAY);
        facts
    }

    #[test]
    fn each_problem_causes_exactly_its_own_finding() {
        let expect = |kind: Kind, problem: fn(&mut Facts)| {
            let mut facts = healthy();
            problem(&mut facts);
            assert_eq!(Vec::from_iter(check(&facts).iter().map(|(kind, _)| kind.code)), [kind.code]);
        };
        expect(DISK_STALLED, |it| it.stall = Some(Stall::Disk(DAY)));
        expect(DISK_STALLED, |it| it.disk.storage_stall = Some(String::new()));
        expect(MEMBER_STALLED, |it| it.stall = Some(Stall::Entries { waited: DAY, count: 1 }));
        expect(MEMBER_BEHIND, |it| it.missing_data = Some(String::new()));
        expect(LOG_DAMAGED, |it| it.unready = Some(Readiness::Abstaining));
        expect(CORRUPT, |it| it.unready = Some(Readiness::Repairing { is_blocked: true }));
        expect(REPAIRING, |it| it.unready = Some(Readiness::Repairing { is_blocked: false }));
        expect(REPAIRED, |it| it.recent_repairs = 1);
        expect(DISK_SLOW, |it| it.disk.typical_sync = Some(SLOW_SYNC));
        expect(OVERLOADED, |it| it.load.lag = Some(SLOW_EVENT_LOOP));
        expect(REQUESTS_FAILING, |it| it.load.failed += 1);
        expect(LEADER_CHANGING, |it| it.load.leader_changes += 1);
        expect(DISK_FULL, |it| it.disk.is_low = true);
        expect(DISK_FILLING, |it| it.disk.measured.space.free -= 1);
        expect(QUOTA_NEAR, |it| it.disk.measured.index_bytes = 801);
        expect(QUOTA_EXCEEDED, |it| it.disk.reached = Some(SpaceLimit::Quota));
        expect(LIMIT_EXHAUSTED, |it| it.quotas.push(exhaustion(true)));
        expect(SHARE_EXHAUSTED, |it| it.quotas.push(exhaustion(false)));
        expect(MEMBER_SHARE_EXHAUSTED, |it| it.own_resources.push(exhaustion(false)));
        expect(CLOCK_WRONG, |it| it.clock.is_wrong = true);
        expect(CLOCK_DRIFTING, |it| it.clock.ahead_us = -6);
        expect(CERTIFICATE_EXPIRED, |it| it.host.certificates.push(certificate(0, 9)));
        expect(CERTIFICATE_EXPIRING, |it| it.host.certificates.push(certificate(0, 12)));
        expect(BACKUP_FAILED, |it| it.backups.stats.last_failure = Some(9 * DAY));
        expect(LOOPBACK_ONLY, |it| it.lacks_authentication = true);
        expect(PORT_OPEN, |it| {
            (it.lacks_authentication, it.host.exposure.allows_unauthenticated) = (true, true)
        });
        expect(PORT_OPEN, |it| it.host.exposure.peer_port = "0.0.0.0:2380".parse().ok());
        expect(BACKUP_FAILED, |it| it.clock.time += DAY);
        expect(SAGA_STUCK, |it| {
            it.work.unfinished.services.push(("a".into(), Load { stuck: 1, ..Load::default() }))
        });
        expect(SAGA_LIMIT, |it| it.work.full_services.push(("a".into(), synod_keyspaces::Limit::Sagas)));
        expect(ORDERS_FILLING, |it| it.work.orders = Some(exhaustion(false)));
        expect(PARTICIPANTS_INACTIVE, |it| it.work.has_inactive_participants = true);
        expect(CREDENTIALS_MISSING, |it| it.work.lacking_credentials.push("bank".into()));
        expect(TRANSACTION_STUCK, |it| it.work.unfinished.oldest = DAY);
        expect(TRANSACTION_DAMAGED, |it| it.work.heuristic_damage = 1);
        expect(RANGE_FROZEN, |it| it.work.frozen_for = DAY);
        expect(MOVES_UNDONE, |it| it.work.moves_undone = 4);
        expect(REMOVAL_SLOW, |it| it.work.draining_for = DAY);
        expect(UPGRADE_PENDING, |it| it.pending_upgrade = Some(String::new()));
        expect(USERS_STALE, |it| it.work.lacks_users = true);
        expect(RECOVERY_UNDECIDED, |it| it.work.undecided = 1);
    }

    #[test]
    fn the_notice_for_a_certificate_follows_its_lifetime() {
        let first_warning =
            |days| (0..).find(|day| check_certificates(&[certificate(0, days)], *day * DAY).is_some());
        assert_eq!([6, 90, 365].map(first_warning), [Some(5), Some(68), Some(335)]);

        let [short, old] = [certificate(340, 346), certificate(0, 365)];
        assert!(check_certificates(&[short, old], 340 * DAY).is_some(), "a fresh one hides an old one");
    }
}
