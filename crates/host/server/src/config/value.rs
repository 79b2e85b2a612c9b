//! Types that an option can have, and their text forms.

use super::units::{format_duration, format_size, parse_duration, parse_reserve};
use super::{CompactionMode, LogFormat, Url};
use std::path::PathBuf;
use std::time::Duration;
use synod_protocols::catalogue::replicated_log;
use synod_replica::disk_space::Reserve;
use synod_runtime::config::{InvalidValue, MemberAddress, PROTOCOLS, Start};
use synod_runtime::tls::TlsVersion;
use tracing::Level;

/// Number of values that an option takes.
#[derive(Clone, Copy, Debug)]
pub enum Arity {
    /// `true` or `false`. The flag alone means `true`.
    Switch,
    /// Exactly one.
    Single,
    /// Any number. The function splits the text of a flag or a variable into items.
    List(fn(&str) -> Vec<&str>),
}

pub(super) trait Value: Sized + Send + Sync + 'static {
    /// Placeholder in the help.
    const NAME: &'static str;
    const ARITY: Arity = Arity::Single;

    fn parse(text: &str) -> Result<Self, InvalidValue>;

    fn parse_all(texts: &[String]) -> Result<Self, InvalidValue> {
        Self::parse(single(texts)?)
    }

    /// Returns the text form, or `None` if the value is absent.
    fn format(&self) -> Option<String>;
}

impl<T: Value> Value for Option<T> {
    const NAME: &'static str = T::NAME;

    fn parse(text: &str) -> Result<Self, InvalidValue> {
        T::parse(text).map(Some)
    }

    fn format(&self) -> Option<String> {
        self.as_ref()?.format()
    }
}

impl<T: Value> Value for Vec<T> {
    const NAME: &'static str = T::NAME;
    // An empty text is one empty item, so that an empty variable cannot turn off an allowlist.
    const ARITY: Arity = Arity::List(|text| text.split(',').collect());

    fn parse(text: &str) -> Result<Self, InvalidValue> {
        Ok(vec![T::parse(text)?])
    }

    fn parse_all(texts: &[String]) -> Result<Self, InvalidValue> {
        texts.iter().map(|text| T::parse(text)).collect()
    }

    fn format(&self) -> Option<String> {
        let items: Vec<String> = self.iter().filter_map(T::format).collect();
        (!items.is_empty()).then(|| items.join(","))
    }
}

impl Value for bool {
    const NAME: &'static str = "BOOL";
    const ARITY: Arity = Arity::Switch;

    fn parse(text: &str) -> Result<Self, InvalidValue> {
        text.parse().map_err(|_| unknown(text, &["true", "false"]))
    }

    fn format(&self) -> Option<String> {
        Some(self.to_string())
    }
}

/// Implements [`Value`] from a placeholder, a parser and a formatter.
macro_rules! scalar {
    ($type:ty, $name:expr, $parse:expr, $format:expr) => {
        impl Value for $type {
            const NAME: &'static str = $name;

            fn parse(text: &str) -> Result<Self, InvalidValue> {
                let parse: fn(&str) -> Result<Self, InvalidValue> = $parse;
                parse(text)
            }

            fn format(&self) -> Option<String> {
                let format: fn(&Self) -> String = $format;
                Some(format(self))
            }
        }
    };
}

/// Implements [`Value`] for a type whose values have names.
macro_rules! choice {
    ($type:ty, $name:literal, $($text:literal => $value:expr),+) => {
        impl Value for $type {
            const NAME: &'static str = $name;

            fn parse(text: &str) -> Result<Self, InvalidValue> {
                match text {
                    $($text => Ok($value),)+
                    _ => Err(unknown(text, &[$($text),+])),
                }
            }

            fn format(&self) -> Option<String> {
                let (text, _) = [$(($text, $value)),+].into_iter().find(|(_, value)| value == self)?;
                Some(text.to_owned())
            }
        }
    };
}

scalar!(u8, "NUMBER", parse_number, u8::to_string);
scalar!(u32, "NUMBER", parse_number, u32::to_string);
scalar!(u64, "NUMBER", parse_number, u64::to_string);
scalar!(usize, "NUMBER", parse_number, usize::to_string);
scalar!(String, "NAME", |text| Ok(text.to_owned()), String::clone);
scalar!(PathBuf, "FILE", parse_path, |path| path.display().to_string());
scalar!(Duration, "TIME", parse_duration, |time| format_duration(*time));
scalar!(Url, "URL", str::parse, Url::to_string);
scalar!(MemberAddress, "NAME=PEERS[,CLIENTS]", str::parse, MemberAddress::to_string);
scalar!(Reserve, "SIZE", parse_reserve, |reserve| match reserve {
    Reserve::Bytes(bytes) => format_size(*bytes),
    Reserve::Percent(percent) => format!("{percent}%"),
});

choice!(Start, "MODE", "new" => Start::New, "existing" => Start::Existing);
choice!(CompactionMode, "MODE", "periodic" => Self::Periodic, "revision" => Self::Revision);
choice!(TlsVersion, "VERSION", "TLS1.2" => TlsVersion::Tls12, "TLS1.3" => TlsVersion::Tls13);
choice!(LogFormat, "FORMAT", "text" => LogFormat::Text, "json" => LogFormat::Json);
choice!(Level, "LEVEL", "error" => Level::ERROR, "warn" => Level::WARN, "info" => Level::INFO);

pub(super) fn single(texts: &[String]) -> Result<&str, InvalidValue> {
    match texts {
        [text] => Ok(text),
        _ => Err(InvalidValue("write one value instead of a list".to_owned())),
    }
}

/// Returns the canonical name of a protocol.
pub(super) fn parse_protocol(texts: &[String]) -> Result<String, InvalidValue> {
    let text = single(texts)?;
    replicated_log(text).map(String::from).ok_or_else(|| unknown(text, PROTOCOLS))
}

/// Splits a list of members at white space. Names may contain white space, but addresses cannot.
pub(super) fn split_members(text: &str) -> Vec<&str> {
    let mut entries = Vec::new();
    let mut rest = text.trim();
    while !rest.is_empty() {
        let addresses = rest.find('=').unwrap_or(rest.len());
        let end = rest[addresses..].find(char::is_whitespace).map_or(rest.len(), |len| addresses + len);
        entries.push(&rest[..end]);
        rest = rest[end..].trim_start();
    }
    entries
}

fn parse_number<T: TryFrom<u64>>(text: &str) -> Result<T, InvalidValue> {
    let number: u64 = text
        .parse()
        .map_err(|_| InvalidValue(format!("{text:?} is not a valid number: write only digits")))?;
    T::try_from(number).map_err(|_| InvalidValue(format!("{number} is too large: use a smaller number")))
}

fn parse_path(text: &str) -> Result<PathBuf, InvalidValue> {
    if text.is_empty() {
        return Err(InvalidValue("the path is empty: set one, or remove the option".to_owned()));
    }
    Ok(text.into())
}

fn unknown(text: &str, known: &[&str]) -> InvalidValue {
    InvalidValue(format!("{text:?} is unknown: use one of {}", known.join(", ")))
}
