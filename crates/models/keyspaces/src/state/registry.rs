//! Registry of the keyspaces and external participants.

use super::GroupId;
use super::contacts::{CONTACT_ENDPOINT_BYTES_MAX, CONTACT_ENDPOINTS_MAX, CONTACTS_MAX};
use bytes::Bytes;
use litemap::LiteMap;
use std::fmt;
use std::str::FromStr;
use synod_protocols::log::Index;
use synod_protocols::{DecodeError, NodeId, Reader, Wire, wire_format};

/// Highest limit for the keyspaces of a cluster. Each weak one is a process with its own log on every member,
/// and each linearizable one takes a range.
pub const KEYSPACES_MAX: usize = 256;
/// Highest limit for the external participants. The registry with all descriptions is one value of the state.
pub const EXTERNAL_PARTICIPANTS_MAX: usize = 256;
/// Maximum length of a name, in bytes.
pub const NAME_BYTES_MAX: usize = 64;
/// Maximum length of an external participant's description, in bytes.
pub const DESCRIPTION_BYTES_MAX: usize = 32 << 10;

/// Name of the linearizable keyspace that every cluster has.
pub const DEFAULT_NAME: &str = "default";

/// Id of a keyspace or an external participant. Ids ascend, and are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct KeyspaceId(pub u64);

impl KeyspaceId {
    /// Id of the keyspace [`DEFAULT_NAME`]. Lower ids are free for participants without a registration, such
    /// as the banks of the simulator.
    pub const DEFAULT: KeyspaceId = KeyspaceId(100);

    /// Returns the id of what a log entry creates.
    pub(crate) fn created_by(index: Index) -> KeyspaceId {
        KeyspaceId(KeyspaceId::DEFAULT.0 + index.0)
    }

    /// Returns the index of the log entry that has created it. That is zero for [`KeyspaceId::DEFAULT`].
    pub fn created_at(self) -> Index {
        Index(self.0.saturating_sub(KeyspaceId::DEFAULT.0))
    }
}

/// Consistency model of a keyspace. The strongest comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Model {
    /// Linearizable: behaves like a single copy.
    Linearizable,
    /// Sequential: one order for all clients, which preserves the order of every session.
    Sequential,
    /// Causal: an effect is never visible before its cause.
    Causal,
    /// Eventual: without new writes, all members converge to the same state.
    Eventual,
}

impl Model {
    /// All models, the strongest first.
    pub const ALL: [Model; 4] = [Model::Linearizable, Model::Sequential, Model::Causal, Model::Eventual];

    /// True if keyspaces with this model use the cluster's replicated log.
    pub fn is_on_log(self) -> bool {
        matches!(self, Model::Linearizable | Model::Sequential)
    }

    /// True if this model is at least as strong as `other`.
    pub fn is_at_least(self, other: Model) -> bool {
        self as u8 <= other as u8
    }
}

impl fmt::Display for Model {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Model::Linearizable => "linearizable",
            Model::Sequential => "sequential",
            Model::Causal => "causal",
            Model::Eventual => "eventual",
        })
    }
}

/// A name that is not that of a [`Model`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{0}` is not a consistency model: use one of {names}",
    names = Model::ALL.map(|model| model.to_string()).join(", ")
)]
pub struct UnknownModel(String);

impl FromStr for Model {
    type Err = UnknownModel;

    fn from_str(name: &str) -> Result<Model, UnknownModel> {
        let found = Model::ALL.into_iter().find(|model| model.to_string() == name);
        found.ok_or_else(|| UnknownModel(name.to_owned()))
    }
}

wire_format!(enum Model { 0 => Linearizable, 1 => Sequential, 2 => Causal, 3 => Eventual });

/// A keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keyspace {
    /// Unique id.
    pub id: KeyspaceId,
    /// Unique name.
    pub name: String,
    /// Consistency model.
    pub model: Model,
    /// Members that were connected when the keyspace was created. All others must catch up first.
    pub founders: Vec<NodeId>,
}

/// An external participant of transactions and sagas: one that is not a keyspace of this cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExternalParticipant {
    /// Unique id, shared with keyspaces.
    pub id: KeyspaceId,
    /// Name, different from the names of all keyspaces.
    pub name: String,
    /// Address and type, in the server's encoding. May contain a password.
    pub description: Bytes,
}

/// Key that seals the session tokens of all keyspaces. `Debug` does not show it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Secret(pub [u64; 2]);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

wire_format!(struct KeyspaceId(_));

impl Wire for Secret {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.iter().for_each(|word| word.encode(out));
    }

    fn decode(input: &mut Reader) -> Result<Secret, DecodeError> {
        Ok(Secret([input.varint("secret")?, input.varint("secret")?]))
    }
}

wire_format!(struct Keyspace { id, name, model, founders });
wire_format!(struct ExternalParticipant { id, name, description });

/// Reason why a command was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The name is invalid.
    Name(String),
    /// A keyspace with this name and another model exists.
    OtherModel(String, Model),
    /// The name belongs to a participant of the other kind.
    Taken(String),
    /// Nothing has this name.
    Unknown(String),
    /// The maximum number exists already.
    Full(usize),
    /// The description of a participant is too long; the value is its length in bytes.
    TooLong(usize),
    /// The keyspace `default` cannot be dropped.
    Permanent,
    /// The keyspace is not empty.
    HoldsKeys(String),
    /// The keyspace takes part in an unfinished transaction.
    InTransaction(String),
    /// The external participant takes part in a commit that is not acknowledged by all.
    InCommit(String),
    /// The number or length of a coordinator's endpoints is invalid.
    Endpoints,
    /// The keyspace knows the maximum number of coordinators.
    Coordinators,
    /// Some ranges of the keyspace are not in the first group.
    Spread(String),
    /// These groups must close the keyspace first. Repeat the command when they have.
    Closing(String, Vec<GroupId>),
    /// A backup of several groups is reading the keyspace.
    InBackup(String),
    /// This is not the first group.
    OtherGroup,
    /// The command cannot be decoded.
    Malformed,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Name(name) => write!(
                f,
                "`{name}` is not a valid name: use 1 to {NAME_BYTES_MAX} of the characters a to z, 0 to 9, - \
                 and _, beginning with a letter"
            ),
            Refusal::OtherModel(name, model) => write!(
                f,
                "the keyspace `{name}` already exists and is {model}. The model cannot be changed: choose \
                 another name"
            ),
            Refusal::Taken(name) => {
                write!(f, "another participant is already called `{name}`: choose another name")
            }
            Refusal::Unknown(name) => {
                write!(f, "there is no keyspace or participant `{name}`: create it first")
            }
            Refusal::Full(max) => write!(f, "{max} already exist, which is the maximum: delete one first"),
            Refusal::TooLong(bytes) => {
                write!(f, "the description has {bytes} bytes: use at most {DESCRIPTION_BYTES_MAX}")
            }
            Refusal::Permanent => {
                write!(f, "the keyspace `{DEFAULT_NAME}` cannot be deleted: delete its keys instead")
            }
            Refusal::HoldsKeys(name) => {
                write!(
                    f,
                    "the keyspace `{name}` contains keys: delete them first, or delete the keyspace \
                    with force"
                )
            }
            Refusal::InTransaction(name) => write!(
                f,
                "the keyspace `{name}` takes part in an open transaction: wait until it has ended. If its \
                 coordinator is lost for good, resolve it manually"
            ),
            Refusal::InCommit(name) => {
                write!(f, "`{name}` takes part in an open commit: wait until all participants have it")
            }
            Refusal::Endpoints => write!(
                f,
                "the endpoints of the coordinator are invalid: use 1 to {CONTACT_ENDPOINTS_MAX}, of at most \
                 {CONTACT_ENDPOINT_BYTES_MAX} bytes each"
            ),
            Refusal::Coordinators => write!(
                f,
                "{CONTACTS_MAX} other clusters already coordinate transactions on this keyspace, which is \
                 the maximum: use another keyspace"
            ),
            Refusal::Spread(name) => write!(
                f,
                "the keyspace `{name}` has ranges in other groups: run `synod group balance off`, and move \
                 them to group 1 first"
            ),
            Refusal::Closing(name, groups) => write!(
                f,
                "the keyspace `{name}` was not dropped, because one of its groups ({}) is unreachable or has \
                 an open transaction: see `synod group list`, and try again",
                groups.iter().map(GroupId::to_string).collect::<Vec<_>>().join(", ")
            ),
            Refusal::InBackup(name) => {
                write!(f, "a backup is reading the keyspace `{name}`: try again when it has ended")
            }
            Refusal::OtherGroup => {
                f.write_str("only the first group does this: send the request to its members")
            }
            Refusal::Malformed => f.write_str(
                "the command cannot be decoded: this member may be older than the one that \
                    proposed it. Upgrade this member",
            ),
        }
    }
}

/// All keyspaces and external participants, by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registry {
    keyspaces: LiteMap<String, Keyspace>,
    external: LiteMap<String, ExternalParticipant>,
    secret: Option<Secret>,
}

impl Default for Registry {
    fn default() -> Registry {
        let name = DEFAULT_NAME.to_owned();
        let space = Keyspace {
            id: KeyspaceId::DEFAULT,
            name: name.clone(),
            model: Model::Linearizable,
            founders: Vec::new(),
        };
        Registry { keyspaces: [(name, space)].into_iter().collect(), external: LiteMap::new(), secret: None }
    }
}

impl Wire for Registry {
    fn encode(&self, out: &mut Vec<u8>) {
        self.keyspaces.values().cloned().collect::<Vec<_>>().encode(out);
        self.external.values().cloned().collect::<Vec<_>>().encode(out);
        self.secret.encode(out);
    }

    fn decode(input: &mut Reader) -> Result<Registry, DecodeError> {
        let keyspaces = Vec::<Keyspace>::decode(input)?;
        let external = Vec::<ExternalParticipant>::decode(input)?;
        Ok(Registry {
            keyspaces: keyspaces.into_iter().map(|space| (space.name.clone(), space)).collect(),
            external: external.into_iter().map(|external| (external.name.clone(), external)).collect(),
            secret: Option::decode(input)?,
        })
    }
}

impl Registry {
    /// Keyspaces in order of their names.
    pub fn keyspaces(&self) -> impl Iterator<Item = &Keyspace> {
        self.keyspaces.values()
    }

    /// Returns the keyspace with this name.
    pub fn keyspace(&self, name: &str) -> Option<&Keyspace> {
        self.keyspaces.get(name)
    }

    /// Returns the keyspace with this id if it uses the cluster's replicated log.
    pub fn keyspace_on_log(&self, id: KeyspaceId) -> Option<&Keyspace> {
        self.keyspaces().find(|space| space.id == id && space.model.is_on_log())
    }

    /// External participants in order of their names.
    pub fn external_participants(&self) -> impl Iterator<Item = &ExternalParticipant> {
        self.external.values()
    }

    /// Key for session tokens. There is none until the first token needs it.
    pub fn secret(&self) -> Option<Secret> {
        self.secret
    }

    /// Sets the key for session tokens if there is none yet.
    pub(super) fn seal(&mut self, secret: Secret) {
        self.secret.get_or_insert(secret);
    }

    /// Replaces the key for session tokens.
    pub(super) fn replace_secret(&mut self, secret: Secret) {
        self.secret = Some(secret);
    }

    pub(super) fn replace_descriptions(&mut self, replace: impl Fn(&Bytes) -> Bytes) {
        self.external
            .iter_mut()
            .for_each(|(_, external)| external.description = replace(&external.description));
    }

    /// Creates a keyspace. Returns an existing one with the same name and model.
    pub(super) fn create(&mut self, mut space: Keyspace, secret: Secret) -> Result<Keyspace, Refusal> {
        check_name(&space.name)?;
        if let Some(present) = self.keyspaces.get(&space.name) {
            return match present.model == space.model {
                true => Ok(present.clone()),
                false => Err(Refusal::OtherModel(space.name, present.model)),
            };
        }
        if self.external.contains_key(&space.name) {
            return Err(Refusal::Taken(space.name));
        }
        if self.keyspaces.len() >= KEYSPACES_MAX {
            return Err(Refusal::Full(KEYSPACES_MAX));
        }
        space.founders.sort_unstable();
        self.secret.get_or_insert(secret);
        self.keyspaces.insert(space.name.clone(), space.clone());
        Ok(space)
    }

    /// Replaces the linearizable keyspaces by those of a layout. Returns the keyspaces that this drops.
    pub(super) fn replace_linearizable(&mut self, keyspaces: &[Keyspace]) -> Vec<KeyspaceId> {
        let mut dropped: Vec<KeyspaceId> = self.keyspaces().map(|space| space.id).collect();
        self.keyspaces.retain(|_, space| space.model != Model::Linearizable);
        // A recovered first group may still have an earlier owner of a name.
        for space in keyspaces {
            self.external.remove(&space.name);
            self.keyspaces.insert(space.name.clone(), space.clone());
        }
        dropped.retain(|id| self.keyspaces().all(|space| space.id != *id));
        dropped
    }

    /// Makes `member` the only founder of all keyspaces.
    pub(super) fn found_by(&mut self, member: NodeId) {
        self.keyspaces.iter_mut().for_each(|(_, space)| space.founders = vec![member]);
    }

    pub(super) fn drop_keyspace(&mut self, name: &str) -> Result<Keyspace, Refusal> {
        self.keyspaces.remove(name).ok_or_else(|| Refusal::Unknown(name.to_owned()))
    }

    /// Adds an external participant, or updates its description.
    pub(super) fn register(&mut self, external: ExternalParticipant) -> Result<ExternalParticipant, Refusal> {
        check_name(&external.name)?;
        if external.description.len() > DESCRIPTION_BYTES_MAX {
            return Err(Refusal::TooLong(external.description.len()));
        }
        if self.keyspaces.contains_key(&external.name) {
            return Err(Refusal::Taken(external.name));
        }
        if let Some(present) = self.external.get_mut(&external.name) {
            // The same participant at a new address. Its promises are recorded under its id.
            present.description = external.description;
            return Ok(present.clone());
        }
        if self.external.len() >= EXTERNAL_PARTICIPANTS_MAX {
            return Err(Refusal::Full(EXTERNAL_PARTICIPANTS_MAX));
        }
        self.external.insert(external.name.clone(), external.clone());
        Ok(external)
    }

    pub(super) fn unregister(&mut self, name: &str) -> Result<ExternalParticipant, Refusal> {
        self.external.remove(name).ok_or_else(|| Refusal::Unknown(name.to_owned()))
    }
}

fn check_name(name: &str) -> Result<(), Refusal> {
    let fits = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_lowercase())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_".contains(&byte));
    match fits {
        true => Ok(()),
        false => Err(Refusal::Name(name.chars().take(NAME_BYTES_MAX).collect())),
    }
}
