//! Drives the [`Export`] of a backup, in a cluster with several groups.

use super::Runtime;
use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;
use synod_etcd::{Code, Refusal};
use synod_keyspaces::{
    Change, Command, Export, ExportError, ExportPart, ExportRequest, ExportStep, GroupCommand, GroupId,
    HOLD_TIME, Keyspaces,
};
use synod_protocols::wire::put_bytes;
use synod_replica::{Outcome, Request};
use synod_runtime::runtime::RequestError;
use synod_service::member::{Selector, groups, select};
use synod_service::{Query, selector};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

/// Time without progress after which a backup is refused. Its client gets no message meanwhile.
const BEGIN_WAIT: Duration = Duration::from_secs(3);

/// Time without progress after which a backup fails, unless transactions may take longer.
const PART_WAIT_MIN: Duration = Duration::from_secs(90);

/// Time that a backup waits beyond the longest timeout of a transaction.
const DECISION_MARGIN: Duration = Duration::from_secs(30);

/// Pause before a step is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Number of renewals within [`HOLD_TIME`].
const RENEWALS: u32 = 6;

/// The export of one backup. It does nothing in a cluster of one group.
pub(super) struct Exporter<'a> {
    member: &'a Runtime,
    /// The groups that a partial backup leaves out.
    without: &'a [GroupId],
    export: RefCell<Option<Export>>,
}

impl<'a> Exporter<'a> {
    /// Runs a backup. Renews its hold meanwhile, and releases it afterwards.
    pub(super) async fn during<T>(
        member: &'a Runtime,
        without: &'a [GroupId],
        backup: impl AsyncFnOnce(&Exporter<'a>) -> T,
    ) -> T {
        let exporter = Exporter { member, without, export: RefCell::default() };
        let result = tokio::select! {
            result = backup(&exporter) => result,
            never = exporter.renew() => match never {},
        };
        exporter.release().await;
        result
    }

    /// Waits until this member's state has a version that covers all that any group has acknowledged.
    pub(super) async fn catch_up(&self) -> Result<(), Refusal> {
        self.member.request(Request::Read(Query::Reached)).await.map_err(refusal_of)?;
        let id = synod_runtime::keys::random_number().map_err(|error| failed(&error.to_string()))?;
        check_omitted(self.member.state().keyspaces(), self.without)?;
        self.export
            .replace(Export::new(id, self.member.state().keyspaces()).map(|it| it.without(self.without)));
        self.advance(BEGIN_WAIT, None).await
    }

    /// Waits until the state of an export has all decisions up to its version, even if the other groups were
    /// removed meanwhile. The cut must precede the next `await`.
    pub(super) async fn await_fenced(&self) -> Result<(), Refusal> {
        let pause = Command::Groups { command: GroupCommand::PauseFenced };
        let since = Instant::now();
        while self.is_active() && self.member.state().keyspaces().has_undecided_fenced() {
            if since.elapsed() > self.part_wait() {
                return Err(failed("a transaction with a sequencer is not decided"));
            }
            self.member.request(Request::Command(pause.to_log())).await.map_err(refusal_of)?;
            sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    /// Sets the state that the backup contains.
    pub(super) fn cut(&self, state: &Keyspaces) -> Result<(), Refusal> {
        match self.export.borrow_mut().as_mut().map_or(state.division().is_none(), |it| it.cut(state)) {
            true => Ok(()),
            false => Err(failed("the groups have just changed")),
        }
    }

    /// True from the beginning of an export to its end.
    pub(super) fn is_active(&self) -> bool {
        self.export.borrow().is_some()
    }

    /// Sends pairs of the map, in ascending parts.
    pub(super) async fn send(&self, parts: mpsc::Sender<Vec<u8>>) -> Result<(), Refusal> {
        self.advance(self.part_wait(), Some(&parts)).await?;
        // A slow client must not hold the groups.
        self.release().await;
        Ok(())
    }

    /// Returns the time without progress after which the backup fails.
    fn part_wait(&self) -> Duration {
        PART_WAIT_MIN.max(self.member.config.http_api.timeout_max + DECISION_MARGIN)
    }

    /// Executes the steps up to the cut, or those after it.
    async fn advance(&self, wait: Duration, parts: Option<&mpsc::Sender<Vec<u8>>>) -> Result<(), Refusal> {
        if !self.is_active() {
            return Ok(());
        }
        let mut failures = 0;
        let mut deadline = Instant::now() + wait;
        loop {
            let step = self.export.borrow_mut().as_mut().map(|it| it.poll(self.member.state().keyspaces()));
            let result = match step {
                None | Some(ExportStep::Cut | ExportStep::Done) => return Ok(()),
                Some(ExportStep::Change(change)) => self.apply(change).await.map(|()| Vec::new()),
                Some(ExportStep::Read(group, request)) => match self.read(group, failures, request).await {
                    Ok(Ok(part)) => Ok(self.encode(part)),
                    Ok(Err(why @ ExportError::Lapsed)) => return Err(failed(&format!("{group}: {why}"))),
                    Ok(Err(why)) => Err(format!("{group}: {why}")),
                    Err(why) => Err(format!("{group}: {why}")),
                },
            };
            match result {
                Ok(part) => {
                    // The writer reports why it has ended.
                    if let Some(parts) = parts.filter(|_| !part.is_empty())
                        && parts.send(part).await.is_err()
                    {
                        return Ok(());
                    }
                    deadline = Instant::now() + wait;
                }
                Err(why) if Instant::now() >= deadline => return Err(failed(&why)),
                Err(_) => {
                    failures += 1;
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Asks a member of a group for a part. The outer error is the reason why it has not responded.
    async fn read(
        &self,
        group: GroupId,
        failures: usize,
        request: ExportRequest,
    ) -> Result<Result<ExportPart, ExportError>, String> {
        let request = groups::Request::Export { group, failures, request };
        let selector: Selector<_, _> = selector!(groups::Response::Export(result) => result);
        match crate::groups::request(&super::handle(self.member), request, selector).await {
            Ok(result) => result.map_err(|why| why.to_string()),
            Err(why) => Err(why.to_string()),
        }
    }

    fn encode(&self, part: ExportPart) -> Vec<u8> {
        let pairs = self.export.borrow_mut().as_mut().map(|it| it.on_part(part));
        let mut encoded = Vec::new();
        for (key, value) in pairs.unwrap_or_default() {
            put_bytes(&mut encoded, &key);
            put_bytes(&mut encoded, &value);
        }
        encoded
    }

    async fn renew(&self) -> Infallible {
        loop {
            sleep(HOLD_TIME / RENEWALS).await;
            let Some(renewal) = self.export.borrow().as_ref().map(Export::renewal) else { continue };
            // Ignore errors: the next renewal is early enough.
            let _ = self.apply(renewal).await;
        }
    }

    async fn release(&self) {
        let Some(export) = self.export.take() else { return };
        // Ignore errors: the hold lapses.
        let _ = self.apply(export.release()).await;
    }

    async fn apply(&self, change: Change) -> Result<(), String> {
        use {synod_keyspaces::Response::Groups, synod_service::Response::Keyspaces};
        let command = Command::Groups { command: GroupCommand::Change { change } };
        let outcome = self.member.request(Request::Command(command.to_log())).await;
        let outcome = outcome.map_err(|error| refusal_of(error).message.to_string())?;
        let result = select(
            outcome,
            selector!(Outcome::Applied { response: Keyspaces(Groups(result)), .. } => result),
        );
        result.map_err(|why| why.to_string())
    }
}

fn check_omitted(state: &Keyspaces, omitted: &[GroupId]) -> Result<(), Refusal> {
    let groups = || state.division().into_iter().flat_map(|it| it.layout.live_groups());
    let is_invalid = |id: &&GroupId| **id == GroupId::FIRST || groups().all(|group| group.id != **id);
    let Some(id) = omitted.iter().find(is_invalid) else { return Ok(()) };
    let text = format!("a backup cannot leave out {id}: name one from `synod group list`, except the first");
    Err(Refusal::new(Code::InvalidArgument, text))
}

fn failed(why: &str) -> Refusal {
    let text = format!(
        "a backup needs every group that has a range ({why}): see `synod group list`, and try again. To \
         leave a lost group out, add --without-group to `synod snapshot save`"
    );
    Refusal::new(Code::Unavailable, text)
}

/// Converts the error of a request to etcd's message and code.
fn refusal_of(error: RequestError) -> Refusal {
    match error {
        RequestError::Replica(error) => error.into(),
        RequestError::Stopped => Refusal::STOPPED,
    }
}
