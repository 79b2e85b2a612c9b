//! The differences between a remote agent's registrations and the catalog, and the order of their removal.

use super::heartbeat::Inventory;
use super::registry::{PUBLICATION_BYTES_MAX, Registration, Registry, Subject, Token};
use crate::command::{Publication, Stray};
use crate::records::{Check, MAINTENANCE_CHECK, Status};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use synod_protocols::Time;

/// Maximum number of subjects in a publication. The others follow in the next ones.
const PUBLICATION_SUBJECTS_MAX: usize = 128;
/// Maximum size of the strays in a heartbeat, in bytes. The others follow in the next ones.
const STRAYS_BYTES_MAX: usize = 16 << 10;
/// Number of refusals after which their reason counts as lasting, as a denial does at once.
const REFUSALS_MAX: u32 = 4;
/// Number of times that the pause after a refused publication doubles.
const DOUBLINGS_MAX: u32 = 6;

/// The corrections that the catalog needs.
#[derive(Default)]
pub(super) struct Differences {
    /// The subjects that the catalog lacks, or has with other definitions. True if that concerns the service.
    outdated: BTreeMap<Subject, bool>,
    strays: Vec<(Subject, Stray)>,
    refusals: BTreeMap<Subject, Refused>,
    /// Services with new tags. Checksums do not show that if the catalog may override them.
    retagged: BTreeSet<Subject>,
    /// Nothing is published before this time.
    paused_until: Time,
}

/// The refused publications of one subject.
#[derive(Default)]
struct Refused {
    /// Number of those in which it was alone. Otherwise another subject may have been the reason.
    count: u32,
    retry_at: Time,
    is_lasting: bool,
}

impl Differences {
    /// Compares all records.
    pub(super) fn compare(&mut self, registry: &Registry, inventory: &Inventory) {
        let services = BTreeMap::from_iter(inventory.services.iter().map(|it| (&it.id, it.checksum)));
        let checks = BTreeMap::from_iter(inventory.checks.iter().map(|it| (&it.id, it.checksum)));
        self.retagged.retain(|subject| registry.0.contains_key(subject));
        self.outdated.clear();
        for (subject, Registration { service, checks: own, is_verified, .. }) in &registry.0 {
            // Only a publication verifies a token, and the response to an earlier one may have been lost.
            let lacks_service = !is_verified
                || self.retagged.contains(subject)
                || service.as_ref().is_some_and(|it| services.get(&it.id) != Some(&it.checksum()));
            if lacks_service || own.iter().any(|it| checks.get(&it.id) != Some(&it.as_published().checksum()))
            {
                self.outdated.insert(subject.clone(), lacks_service);
            }
        }
        self.refusals.retain(|subject, _| self.outdated.contains_key(subject));
        self.strays = self.find_strays(registry, inventory);
    }

    fn find_strays(&self, registry: &Registry, inventory: &Inventory) -> Vec<(Subject, Stray)> {
        // A service that cannot be changed must not stay with its old address, or without its new checks.
        let is_wanted = |subject: &Subject| registry.0.contains_key(subject) && !self.is_hopeless(subject);
        let mut strays = Vec::new();
        for listed in &inventory.services {
            let subject = Subject::Service(listed.id.clone());
            if !is_wanted(&subject) {
                strays.push((subject, Stray::Service { id: listed.id.clone(), index: listed.modify_index }));
            }
        }

        let own = BTreeSet::from_iter(registry.0.values().flat_map(|it| &it.checks).map(|check| &check.id));
        for listed in inventory.checks.iter().filter(|listed| !own.contains(&listed.id)) {
            let subject = Subject::of(&listed.id, &listed.service);
            // An old check stays until its successors are there, or until its service is deleted.
            if listed.service.is_empty() || (is_wanted(&subject) && !self.outdated.contains_key(&subject)) {
                strays.push((subject, Stray::Check { id: listed.id.clone(), index: listed.modify_index }));
            }
        }
        strays
    }

    /// Takes a client's change of these subjects, before the next comparison.
    pub(super) fn on_change(&mut self, subjects: &[Subject], old: &Registry, new: &Registry) {
        for subject in subjects {
            self.refusals.remove(subject);
            let [old, new] = [old, new].map(|it| Some(&it.0.get(subject)?.service.as_ref()?.tags));
            if old.is_some() && old != new {
                self.retagged.insert(subject.clone());
            }
        }
    }

    /// Takes the success of a publication.
    pub(super) fn on_published(&mut self, subject: &Subject) {
        self.retagged.remove(subject);
    }

    /// Takes a refusal. `pause` is the shortest time until the subject is tried again.
    pub(super) fn on_refused(&mut self, now: Time, subject: Subject, is_denied: bool, pause: Duration) {
        let refused = self.refusals.entry(subject).or_default();
        refused.retry_at = now + pause * (1 << refused.count.min(DOUBLINGS_MAX));
        refused.count += 1;
        refused.is_lasting = is_denied || refused.count >= REFUSALS_MAX;
    }

    /// Takes a publication that the cluster has not judged.
    pub(super) fn on_deferred(&mut self, until: Time) {
        self.paused_until = until;
    }

    /// Forgets the refusals of the subjects with this token, because they had only its ticket.
    pub(super) fn on_recognized(&mut self, registry: &Registry, token: &Token) {
        self.refusals.retain(|subject, _| registry.0.get(subject).is_none_or(|it| it.token != *token));
    }

    /// Lets a subject be published alone, after it was refused together with others.
    pub(super) fn isolate(&mut self, subject: Subject) {
        self.refusals.entry(subject).or_default();
    }

    /// Returns the next publication with its login and its subjects. Refused ones come last.
    pub(super) fn publication(
        &self,
        now: Time,
        registry: &Registry,
        status_of: impl Fn(&Check) -> Status,
    ) -> Option<(Publication, Token, Vec<Subject>)> {
        if now < self.paused_until {
            return None;
        }
        // Without the node's own checks, its services could seem healthy.
        let is_check = |subject: &Subject| matches!(subject, Subject::Check(_));
        let lacks_check = self.hides_maintenance()
            || self.outdated.keys().any(|subject| is_check(subject) && !self.is_hopeless(subject));
        let is_due = |subject: &Subject| is_check(subject) || !lacks_check;

        let mut candidates =
            Vec::from_iter(self.outdated.keys().filter(|it| is_due(it) && !self.refusals.contains_key(it)));
        if candidates.is_empty() {
            let refusals = self.refusals.iter().filter(|(subject, _)| is_due(subject));
            let oldest = refusals.min_by_key(|(_, refused)| refused.retry_at);
            candidates.push(oldest.filter(|(_, refused)| refused.retry_at <= now)?.0);
        }

        let token = &registry.0[candidates[0]].token;
        let mut publication = Publication::default();
        let mut subjects = Vec::new();
        let mut bytes = 0;
        for subject in candidates.into_iter().filter(|subject| registry.0[subject].token == *token) {
            let registration = &registry.0[subject];
            bytes += registration.published_bytes();
            if !subjects.is_empty()
                && (bytes > PUBLICATION_BYTES_MAX || subjects.len() == PUBLICATION_SUBJECTS_MAX)
            {
                break;
            }
            publication.services.extend(registration.service.clone().filter(|_| self.outdated[subject]));
            let checks = registration.checks.iter();
            publication.checks.extend(checks.map(|it| Check { status: status_of(it), ..it.as_published() }));
            subjects.push(subject.clone());
        }
        Some((publication, token.login(), subjects))
    }

    /// Returns the strays for one heartbeat.
    pub(super) fn strays(&self) -> Vec<Stray> {
        let mut bytes = 0;
        let fits = |stray: &&Stray| {
            let (Stray::Service { id, .. } | Stray::Check { id, .. }) = stray;
            bytes += size_of::<Stray>() + id.len();
            bytes <= STRAYS_BYTES_MAX
        };
        self.strays.iter().map(|(_, stray)| stray).take_while(fits).cloned().collect()
    }

    /// True if nothing is left but publications that the cluster keeps refusing.
    pub(super) fn is_reconciled(&self) -> bool {
        self.strays.is_empty() && self.outdated.keys().all(|subject| self.is_hopeless(subject))
    }

    /// True if the catalog will soon be corrected for this subject.
    pub(super) fn is_pending(&self, subject: &Subject) -> bool {
        let is_refused = self.refusals.get(subject).is_some_and(|refused| refused.count > 0);
        (self.outdated.contains_key(subject) && !is_refused && !self.is_hopeless(subject))
            || self.strays.iter().any(|(own, _)| own == subject)
    }

    fn is_hopeless(&self, subject: &Subject) -> bool {
        self.is_refused_for_good(subject)
            || (matches!(subject, Subject::Service(_)) && self.hides_maintenance())
    }

    /// True if the node is in maintenance, but cannot publish that. It withdraws its services instead.
    fn hides_maintenance(&self) -> bool {
        self.is_refused_for_good(&Subject::Check(MAINTENANCE_CHECK.to_owned()))
    }

    fn is_refused_for_good(&self, subject: &Subject) -> bool {
        self.refusals.get(subject).is_some_and(|refused| refused.is_lasting)
    }
}
