//! Prepared transactions of another user, after the participant was registered again.
//!
//! Only a superuser, or the role that has prepared a transaction, can end it. The adapter takes that role if
//! it may. Otherwise registration waits until the transactions of other users have ended. The leader may
//! prepare more of them until it sees the new registration, so that keeps the former login, also for
//! the next leader. Work that is still running then is not prepared.

use super::marks::Name;
use super::session::{Session, failure_of};
use super::{Postgres, RegistrationError, lock};
use std::time::{Duration, Instant};
use synod_database::Failure;
use synod_protocols::commit::{Decision, one_line};
use tokio_postgres::error::SqlState;

/// Pause between two checks of a registration.
const POLL: Duration = Duration::from_millis(50);

/// Returns the owner of a prepared transaction, as a name and as an identifier.
const OWNER: &str = "SELECT owner::text, quote_ident(owner) FROM pg_prepared_xacts WHERE gid = $1";

/// Lists the prepared transactions whose role the user cannot take, with that role and the user.
const OF_OTHERS: &str = "\
SELECT gid, quote_ident(owner), quote_ident(session_user) FROM pg_prepared_xacts
WHERE database = current_database() AND NOT pg_has_role(session_user, owner,
  CASE WHEN current_setting('server_version_num')::int < 160000 THEN 'MEMBER' ELSE 'SET' END)";

impl Postgres {
    /// Prepares the open transaction, unless another user has been registered during its work.
    pub(super) async fn prepare(&self, session: &Session, name: Name) -> Result<(), Failure> {
        if lock(&self.shared.user).as_ref().is_some_and(|user| *user != self.sessions.login().user) {
            return Err(Failure::Unreachable("the participant's user has changed: try again".into()));
        }
        session.execute(&format!("PREPARE TRANSACTION '{}'", name.gid())).await
    }

    /// Commits or rolls back a prepared transaction, as its owner if necessary.
    pub(super) async fn end_prepared(
        &self,
        session: &mut Session,
        name: Name,
        decision: Decision,
    ) -> Result<(), Failure> {
        let sql = match decision {
            Decision::Commit => format!("COMMIT PREPARED '{}'", name.gid()),
            Decision::Abort => format!("ROLLBACK PREPARED '{}'", name.gid()),
        };
        match session.execute(&sql).await {
            Err(failure) if failure.is(SqlState::INSUFFICIENT_PRIVILEGE.code()) => {}
            ended => return ended,
        }

        let Some(row) = session.ask(OWNER, &[&name.gid()]).await? else { return session.execute(&sql).await };
        let owner: &str = row.try_get(0).map_err(|error| failure_of(&error))?;
        let role: &str = row.try_get(1).map_err(|error| failure_of(&error))?;
        session.has_worked = true;
        if session.execute(&format!("SET ROLE {role}")).await.is_err() {
            let Some(login) = self.former_logins.iter().find(|login| login.user == owner) else {
                return Err(Failure::invalid(format!(
                    "the prepared transaction {} belongs to the role {role}, so the registered user cannot \
                     end it: grant that role to the user",
                    name.gid()
                )));
            };
            self.sessions.log_in_again(session, login).await?;
        }
        session.execute(&sql).await
    }

    /// Waits until those transactions of this participant have ended that the user could not end.
    pub(super) async fn await_other_owners(&self, session: &Session) -> Result<(), RegistrationError> {
        let list = async || {
            let rows = session.within(session.client().query(OF_OTHERS, &[])).await;
            let rows = rows.map_err(|failure| RegistrationError::Reach(failure.to_string()))?;
            let read = |row: &tokio_postgres::Row| {
                let txn = Name::parse(row.try_get(0).ok()?, self.participant)?;
                Some((txn, row.try_get::<_, String>(1).ok()?, row.try_get::<_, String>(2).ok()?))
            };
            Ok::<_, RegistrationError>(rows.iter().filter_map(read).collect::<Vec<_>>())
        };

        let end = Instant::now() + self.timing.statement;
        let mut awaited = list().await?;
        while let Some((txn, owner, user)) = awaited.first() {
            if Instant::now() >= end {
                return Err(RegistrationError::Permission(one_line(&format!(
                    "{txn} is prepared by the role {owner}, so {user} could not end it. Try again when it \
                     has ended, or run GRANT {owner} TO {user}"
                ))));
            }
            tokio::time::sleep(POLL).await;
            let left = list().await?;
            awaited.retain(|one| left.contains(one));
        }
        Ok(())
    }
}
