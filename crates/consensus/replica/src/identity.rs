//! Identity of a data directory: its cluster, its member and its key.
//!
//! A cluster is bootstrapped once. Its *charter* holds what never changes: a random cluster id, the protocol,
//! and the initial members with the public keys of their directories. Later members have a [`MemberRecord`]
//! in the replicated membership. A directory without the member's private key is not that member, even with
//! the same name and address: see [`bootstrap`](crate::bootstrap).
//!
//! Both are text with one item per line, so that people can read the file `IDENTITY`. Peers exchange the same
//! text.
//!
//! ```text
//! synod-data VERSION
//! self ID LOG            LOG is new, started, salvaged, refused or removed
//! member ID RECORD       the members when this one was admitted, or a renamed initial member
//! cluster ID NAME        the charter begins here
//! protocol NAME
//! origin DIGEST TIME     only after `etcdutl snapshot restore`
//! founder ID RECORD      for each initial member
//! checksum CRC-32        of all earlier lines
//!
//! RECORD = (key PUBLIC-KEY | token DIGEST | address) PEERS[,CLIENTS[,URL...]] NAME
//! ```

use crate::interface::{Bootstrap, ClusterId};
use std::fmt::{self, Write};
use synod_protocols::NodeId;

/// First line of an identity file: the format version of the whole data directory.
pub const DATA_FORMAT: &str = "synod-data 16";
/// Maximum length of the name of a member or a cluster, in bytes.
pub const NAME_BYTES_MAX: usize = 256;
/// Maximum number of a member's additional URLs, because the records of all members must fit into a hello.
pub const OTHER_URLS_MAX: usize = 3;
/// Maximum length of an address, in bytes.
const ADDRESS_BYTES_MAX: usize = 300;

/// 32 bytes, written as 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digits(pub [u8; 32]);

impl fmt::Display for Digits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Digits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Digits {
    /// Reads 64 hexadecimal digits.
    pub fn parse(text: &str) -> Option<Digits> {
        let bytes = text.as_bytes();
        if bytes.len() != 64 {
            return None;
        }
        let mut value = [0; 32];
        for (byte, pair) in value.iter_mut().zip(bytes.chunks(2)) {
            let digit = |digit: u8| char::from(digit).to_digit(16);
            *byte = (digit(pair[0])? << 4 | digit(pair[1])?) as u8;
        }
        Some(Digits(value))
    }
}

/// Proof that a directory belongs to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Possession of the private key to this public key.
    Key(Digits),
    /// Possession of a token with this SHA-256 digest. The directory's key then replaces it.
    Token(Digits),
    /// The peer address alone, as for a member that `etcdctl` added. The directory's key then replaces it.
    Address,
}

/// Names, addresses and admission of a member: its context in the replicated membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberRecord {
    /// Name, free text. Empty until the member has started, if it was added without a name.
    pub name: String,
    /// Address for peers, `host:port`.
    pub peers: String,
    /// Address for clients, `host:port`, if known.
    pub clients: Option<String>,
    /// Additional URLs for clients, at most [`OTHER_URLS_MAX`]. They are stored only together with `clients`.
    pub other_urls: Vec<String>,
    /// Proof that admits a directory as this member.
    pub admission: Admission,
}

/// Writes `KIND [DIGITS] PEERS[,CLIENTS[,URL...]] NAME`.
impl fmt::Display for MemberRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.admission {
            Admission::Key(key) => write!(f, "key {key} ")?,
            Admission::Token(digest) => write!(f, "token {digest} ")?,
            Admission::Address => f.write_str("address ")?,
        }
        f.write_str(&self.peers)?;
        if let Some(clients) = &self.clients {
            write!(f, ",{clients}")?;
            self.other_urls.iter().try_for_each(|url| write!(f, ",{url}"))?;
        }
        write!(f, " {}", self.name)
    }
}

impl MemberRecord {
    /// Parses the output of `Display`; `None` for anything else.
    pub fn parse(text: &str) -> Option<MemberRecord> {
        let (kind, rest) = text.split_once(' ')?;
        let with_digits = || {
            let (digits, rest) = rest.split_once(' ')?;
            Some((Digits::parse(digits)?, rest))
        };
        let (admission, rest) = match kind {
            "key" => with_digits().map(|(key, rest)| (Admission::Key(key), rest))?,
            "token" => with_digits().map(|(digest, rest)| (Admission::Token(digest), rest))?,
            "address" => (Admission::Address, rest),
            _ => return None,
        };
        let (addresses, name) = rest.split_once(' ')?;
        let mut addresses = addresses.split(',');
        let record = MemberRecord {
            name: name.to_owned(),
            peers: addresses.next().filter(|address| is_address(address))?.to_owned(),
            clients: addresses.next().map(str::to_owned),
            other_urls: addresses.by_ref().take(OTHER_URLS_MAX).map(str::to_owned).collect(),
            admission,
        };
        let clients_fit = record.clients.as_deref().is_none_or(is_address)
            && record.other_urls.iter().all(|url| is_address(url) && url.contains("://"));
        let fits = clients_fit && addresses.next().is_none() && (name.is_empty() || is_name(name));
        fits.then_some(record)
    }

    /// Parses a context of the replicated membership.
    ///
    /// Returns `None` for an initial member, whose record is in the charter, and for a context that another
    /// program wrote.
    pub fn from_context(context: &[u8]) -> Option<MemberRecord> {
        MemberRecord::parse(std::str::from_utf8(context).ok()?)
    }

    /// The record as a context of the replicated membership.
    pub fn to_context(&self) -> bytes::Bytes {
        self.to_string().into()
    }
}

/// True if a member or a cluster may have this name: printable, without leading or trailing whitespace, 1 to
/// [`NAME_BYTES_MAX`] bytes.
pub fn is_name(name: &str) -> bool {
    let fits = !name.is_empty() && name.len() <= NAME_BYTES_MAX && name.trim() == name;
    fits && !name.chars().any(char::is_control)
}

/// Quotes a word for a POSIX shell, for commands that people paste.
pub fn shell_word(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-.,:=/[]@%+".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', "'\\''")),
    }
}

/// Returns the command line that replaces a member.
pub fn replace_command(name: &str) -> String {
    // A name that begins with a dash would be read as an option.
    let end = if name.starts_with('-') { "-- " } else { "" };
    format!("synod member replace {end}{}", shell_word(name))
}

fn is_address(address: &str) -> bool {
    let is_blank = |c: char| c.is_whitespace() || c.is_control();
    !address.is_empty() && address.len() <= ADDRESS_BYTES_MAX && !address.contains(is_blank)
}

/// The unchanging properties of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Charter {
    /// Random number, drawn when the cluster was bootstrapped.
    pub cluster: ClusterId,
    /// Name, for people.
    pub name: String,
    /// Consensus protocol.
    pub protocol: String,
    /// Initial members, ascending by id.
    pub founders: Vec<(NodeId, MemberRecord)>,
    /// The first founder's backup, if each founder has built its state from a copy of its own.
    pub origin: Option<Origin>,
}

/// A backup from which several founders build the same state independently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// Digest of its data.
    pub digest: Digits,
    /// Time of the restore, in microseconds since 1970. New ids depend on it, so all must use the same.
    pub time_us: u64,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.digest, self.time_us)
    }
}

impl Origin {
    /// Parses the output of `Display`; `None` for anything else.
    pub fn parse(text: &str) -> Option<Origin> {
        let (digest, time_us) = text.split_once(' ')?;
        Some(Origin { digest: Digits::parse(digest)?, time_us: time_us.parse().ok()? })
    }
}

impl fmt::Display for Charter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "cluster {:016x} {}", self.cluster.0, self.name)?;
        writeln!(f, "protocol {}", self.protocol)?;
        self.origin.iter().try_for_each(|origin| writeln!(f, "origin {origin}"))?;
        self.founders.iter().try_for_each(|(id, record)| writeln!(f, "founder {} {record}", id.0))
    }
}

impl Charter {
    /// Ids of the initial members.
    pub fn founders(&self) -> Vec<NodeId> {
        self.founders.iter().map(|(id, _)| *id).collect()
    }

    /// Parses the output of `Display`; `None` for anything else.
    pub fn parse(text: &str) -> Option<Charter> {
        let mut lines = text.lines().peekable();
        let (cluster, name) = lines.next()?.strip_prefix("cluster ")?.split_once(' ')?;
        let protocol = lines.next()?.strip_prefix("protocol ")?;
        let origin = match lines.next_if(|line| line.starts_with("origin ")) {
            Some(line) => Some(Origin::parse(line.strip_prefix("origin ")?)?),
            None => None,
        };
        let founders: Vec<_> = lines.map(|line| listed(line, "founder ")).collect::<Option<_>>()?;
        let ascend = founders.windows(2).all(|pair| pair[0].0 < pair[1].0);
        let fits = ascend && !founders.is_empty() && is_name(name) && is_name(protocol);
        fits.then(|| {
            Some(Charter {
                cluster: ClusterId(u64::from_str_radix(cluster, 16).ok()?),
                name: name.to_owned(),
                protocol: protocol.to_owned(),
                founders,
                origin,
            })
        })?
    }
}

/// Parses a line `WHAT ID RECORD`.
fn listed(line: &str, what: &str) -> Option<(NodeId, MemberRecord)> {
    let (id, record) = line.strip_prefix(what)?.split_once(' ')?;
    Some((NodeId(id.parse().ok()?), MemberRecord::parse(record)?))
}

/// State of the log in a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogState {
    /// The log is empty because the member has not started yet.
    New,
    /// The log is empty, and the state machine was recovered from a lost cluster: see
    /// [`salvage`](crate::salvage).
    Salvaged,
    /// The member has started before. An empty log is a lost log.
    Started,
    /// A peer proved that the log lost data. Each start adds to the log, so without this mark the member
    /// could pass for an intact one after a few more starts.
    Refused,
    /// The member was removed from the cluster.
    Removed,
}

/// Identity of a data directory: the contents of its file `IDENTITY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster.
    pub charter: Charter,
    /// The member.
    pub member: NodeId,
    /// Members when this one was admitted, itself included, ascending by id. Together with the charter they
    /// give the addresses to connect to until the log has newer ones. A founder lists only itself, and only
    /// if it was renamed.
    pub members: Vec<(NodeId, MemberRecord)>,
    /// State of the log.
    pub log: LogState,
}

/// Names of the log states in the file.
const LOG_STATES: [(LogState, &str); 5] = [
    (LogState::New, "new"),
    (LogState::Salvaged, "salvaged"),
    (LogState::Started, "started"),
    (LogState::Refused, "refused"),
    (LogState::Removed, "removed"),
];

/// Reason why a file `IDENTITY` cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IdentityError {
    /// The file has this other format version.
    Format(String),
    /// The file was changed or truncated.
    Damaged,
}

impl Identity {
    /// This member's record when it was admitted.
    pub fn record(&self) -> Option<&MemberRecord> {
        let all = self.members.iter().chain(&self.charter.founders);
        all.filter(|(id, _)| *id == self.member).map(|(_, record)| record).next()
    }

    /// Changes this member's name. The charter keeps the name with which a founder began.
    pub fn rename(&mut self, name: &str) {
        let Some(record) = self.record().cloned() else { return };
        self.members.retain(|(id, _)| *id != self.member);
        self.members.push((self.member, MemberRecord { name: name.to_owned(), ..record }));
        self.members.sort_by_key(|(id, _)| *id);
    }

    /// True if this member bootstrapped the cluster.
    pub fn is_founder(&self) -> bool {
        self.charter.founders.iter().any(|(id, _)| *id == self.member)
    }

    /// Returns the way in which this member starts.
    pub fn bootstrap(&self) -> Bootstrap {
        match self.log {
            LogState::Started => Bootstrap::Existing,
            LogState::Salvaged => Bootstrap::Salvaged,
            LogState::Refused | LogState::Removed => Bootstrap::Refused,
            LogState::New if self.is_founder() => Bootstrap::Found,
            LogState::New => Bootstrap::Join,
        }
    }

    /// Formats the file's text, with a checksum at its end.
    pub fn to_text(&self) -> String {
        let log = LOG_STATES.iter().find(|(state, _)| *state == self.log).map_or("", |(_, name)| name);
        let mut text = format!("{DATA_FORMAT}\nself {} {log}\n", self.member.0);
        for (id, record) in &self.members {
            let _ = writeln!(text, "member {} {record}", id.0);
        }
        let _ = write!(text, "{}", self.charter);
        let checksum = crc32fast::hash(text.as_bytes());
        let _ = writeln!(text, "checksum {checksum:08x}");
        text
    }

    /// Parses the file's text.
    ///
    /// # Errors
    /// [`IdentityError`].
    pub fn parse(text: &str) -> Result<Identity, IdentityError> {
        let format = text.lines().next().unwrap_or_default();
        if format != DATA_FORMAT && format.starts_with("synod-data ") {
            return Err(IdentityError::Format(format.to_owned()));
        }
        Identity::parse_sound(text).ok_or(IdentityError::Damaged)
    }

    fn parse_sound(text: &str) -> Option<Identity> {
        let (body, checksum) = text.strip_suffix('\n')?.rsplit_once('\n')?;
        let body = &text[..=body.len()];
        let expected = format!("checksum {:08x}", crc32fast::hash(body.as_bytes()));
        let rest = body.strip_prefix(DATA_FORMAT)?.strip_prefix("\nself ")?;
        let (member, rest) = rest.split_once('\n')?;
        let (member, log) = member.split_once(' ')?;
        (checksum == expected).then_some(())?;
        // Names have no line breaks, so the charter begins here.
        let charter = if rest.starts_with("cluster ") { 0 } else { rest.find("\ncluster ")? + 1 };
        Some(Identity {
            members: rest[..charter].lines().map(|line| listed(line, "member ")).collect::<Option<_>>()?,
            charter: Charter::parse(&rest[charter..])?,
            member: NodeId(member.parse().ok()?),
            log: LOG_STATES.iter().find(|(_, name)| *name == log)?.0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(name: &str, admission: Admission) -> MemberRecord {
        MemberRecord {
            name: name.to_owned(),
            peers: "[::1]:2380".into(),
            clients: Some("host:2379".into()),
            other_urls: vec!["https://other:2379".into()],
            admission,
        }
    }

    fn identity() -> Identity {
        let key = |byte| Admission::Key(Digits([byte; 32]));
        let founders = vec![(NodeId(1), record("north sea", key(0xA1))), (NodeId(2), record("süd", key(2)))];
        let name = "a cluster".to_owned();
        let protocol = "raft".to_owned();
        let origin = Some(Origin { digest: Digits([3; 32]), time_us: 5 });
        let charter = Charter { cluster: ClusterId(0xC1), name, protocol, founders, origin };
        Identity { charter, member: NodeId(2), members: Vec::new(), log: LogState::Started }
    }

    #[test]
    fn an_identity_survives_its_text() {
        let founder = identity();
        let text = founder.to_text();
        assert!(text.starts_with(
            "synod-data 16\nself 2 started\ncluster 00000000000000c1 a cluster\nprotocol raft\n"
        ));
        assert_eq!(founder.record().map(|record| record.name.as_str()), Some("süd"));
        let members = vec![
            (NodeId(2), record("a\u{a0}cluster x", Admission::Address)),
            (NodeId(7), record("z", Admission::Address)),
        ];
        let joined = Identity { member: NodeId(7), members, log: LogState::New, ..founder.clone() };
        assert_eq!(joined.record().map(|record| record.name.as_str()), Some("z"));
        for identity in [founder, joined] {
            assert_eq!(Identity::parse(&identity.to_text()), Ok(identity));
        }
    }

    #[test]
    fn a_changed_or_missing_byte_is_noticed() {
        let text = identity().to_text();
        for at in 0..text.len() {
            let cut = String::from_utf8_lossy(&text.as_bytes()[..at]).into_owned();
            assert!(Identity::parse(&cut).is_err(), "cut at {at}");
            let mut bytes = text.clone().into_bytes();
            bytes[at] ^= 1;
            assert!(Identity::parse(&String::from_utf8_lossy(&bytes)).is_err(), "byte {at}");
        }
        let older = Identity::parse("synod-data 2\ncluster x\n");
        assert_eq!(older, Err(IdentityError::Format("synod-data 2".into())));
    }

    #[test]
    fn records_are_read_back_and_nothing_else_is() {
        for admission in
            [Admission::Key(Digits([7; 32])), Admission::Token(Digits([8; 32])), Admission::Address]
        {
            for name in ["", "n1", "a b"] {
                let record =
                    MemberRecord { clients: None, other_urls: Vec::new(), ..record(name, admission) };
                assert_eq!(MemberRecord::from_context(&record.to_context()), Some(record));
            }
        }
        for text in
            ["", "address", "address a:1", "key 12 a:1 n", "address a:1,b:2,c:3 n", "address a:1 \u{7}"]
        {
            assert_eq!(MemberRecord::parse(text), None, "{text:?}");
        }
    }
}
