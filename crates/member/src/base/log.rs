//! Log messages of a member.

use std::fmt;

/// Severity of a log message. The most severe is the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Level {
    /// The member stops.
    Error,
    /// A problem that the member survives.
    Warn,
    /// Normal operation.
    Info,
}

/// A log message of a member. `Display` writes its text.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct LogMessage<'a> {
    /// Severity.
    pub level: Level,
    /// Text in one line, without the member's name.
    pub text: &'a str,
    /// The administrative request that the message is about, for audit logs.
    pub audit: Option<&'a Audit>,
}

impl<'a> LogMessage<'a> {
    pub(crate) fn new(level: Level, text: &'a str) -> LogMessage<'a> {
        LogMessage { level, text, audit: None }
    }
}

impl fmt::Display for LogMessage<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text)
    }
}

/// An administrative request that has ended: a change of members, users or roles.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Audit {
    /// Address of the client.
    pub client: String,
    /// User of the request, or the common name of the client's certificate. `None` without a valid token or
    /// certificate.
    pub user: Option<String>,
    /// Name of the call, such as `MemberRemove`.
    pub action: &'static str,
    /// Description of the changed member, user or role.
    pub target: String,
    /// Error that the client received. `None` if the change is complete.
    pub error: Option<String>,
}

impl fmt::Display for Audit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Audit { client, user, action, target, error } = self;
        write!(f, "the client {client}")?;
        if let Some(user) = user {
            write!(f, " (user {user})")?;
        }
        write!(f, " called {action} ({target}): ")?;
        f.write_str(error.as_deref().unwrap_or("done"))
    }
}
