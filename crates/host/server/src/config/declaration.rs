//! Declarations of options. The flag, the variable, the key in the file, the help and the entry in
//! `docs/reference/configuration.md` are all derived from one.

use super::Config;
use super::units::{format_size, parse_size};
use super::value::{Arity, Value, single};
use synod_runtime::config::InvalidValue;

/// Defines a struct whose fields are options, its `Default`, and a function that returns its declarations.
///
/// An option is its help, followed by `name: Type = default`, and by any methods of [`Builder`]. The help's
/// first sentence must stand on its own. `in field` makes the struct a table of [`Config`], and the block
/// `with` has fields that are not options themselves.
macro_rules! options {
    (
        $(#[doc = $doc:literal])*
        pub struct $name:ident $(in $table:ident)? {
            $($heading:literal {$(
                $(#[doc = $help:literal])+
                $field:ident: $type:ty = $default:expr $(, $method:ident $(($($argument:expr),*))?)*;
            )*})*
        }
        $(with { $($(#[doc = $other_doc:literal])+ $other:ident: $other_type:ty,)* })?
    ) => {
        $(#[doc = $doc])*
        #[derive(Clone, Debug, PartialEq)]
        pub struct $name {
            $($($(#[doc = $help])+ pub $field: $type,)*)*
            $($($(#[doc = $other_doc])+ pub $other: $other_type,)*)?
        }

        impl Default for $name {
            fn default() -> Self {
                $name { $($($field: $default,)*)* $($($other: Default::default(),)*)? }
            }
        }

        impl $name {
            pub(super) fn declarations() -> Vec<$crate::config::Declaration> {
                fn table(config: &mut $crate::config::Config) -> &mut $name {
                    $(let config = &mut config.$table;)?
                    config
                }

                let prefix = concat!("" $(, stringify!($table), ".")?);
                vec![$($(
                    $crate::config::declaration::Builder::<$type>::new(
                        &[prefix, stringify!($field)].concat(),
                        $heading,
                        concat!($($help),+),
                    )
                    $(.$method($($($argument),*)?))*
                    .bind(|config| &mut table(config).$field),
                )*)*]
            }
        }
    };
}
pub(super) use options;

/// An option of a member. [`Config::options`] returns all of them.
pub struct Declaration {
    /// Names and documentation.
    pub about: About,
    set: Box<Setter>,
    check: Box<RangeCheck>,
}

type Setter = dyn Fn(&mut Config, &[String]) -> Result<(), InvalidValue> + Send + Sync;
type RangeCheck = dyn Fn(&mut Config) -> Option<String> + Send + Sync;

/// Names and documentation of an option.
#[derive(Clone, Debug)]
pub struct About {
    /// Key in the configuration file. A dot follows the name of a table, as in `http-api.sagas-max`.
    pub key: String,
    /// Flag, without the leading dashes.
    pub flag: String,
    /// Environment variable.
    pub variable: String,
    /// Heading under which the help and the reference list the option.
    pub heading: &'static str,
    /// Description, whose first sentence is a summary.
    pub help: &'static str,
    /// Placeholder for the value in the help, such as `SIZE`.
    pub value_name: &'static str,
    /// Number of values.
    pub arity: Arity,
    /// Default value, if there is a fixed one.
    pub default: Option<String>,
    /// Valid values, such as `1KiB to 16MiB`.
    pub range: Option<String>,
    /// Document with more details, relative to `docs/`.
    pub see: Option<&'static str>,
    /// True if the help lists the option. The reference lists all of them.
    pub is_common: bool,
    /// True if the value must never be printed.
    pub is_secret: bool,
}

impl Declaration {
    /// Sets the option to one value, or to the items of a list. [`Config::validate`] checks its range.
    ///
    /// # Errors
    /// Fails if a text is malformed, or if an option that is not a list does not get exactly one.
    pub fn set(&self, config: &mut Config, texts: &[String]) -> Result<(), InvalidValue> {
        (self.set)(config, texts)
    }
}

/// Returns one line for each option that is out of its range.
pub(super) fn check_ranges(config: &Config) -> Vec<String> {
    // A declaration has only one accessor, which is mutable.
    let mut copy = config.clone();
    Config::options().iter().filter_map(|option| (option.check)(&mut copy)).collect()
}

/// An option of the type `T` that is not bound to its field yet.
pub(super) struct Builder<T> {
    about: About,
    parse: fn(&[String]) -> Result<T, InvalidValue>,
    format: fn(&T) -> Option<String>,
    is_in_range: Box<dyn Fn(&T) -> bool + Send + Sync>,
}

impl<T: Value> Builder<T> {
    pub(super) fn new(path: &str, heading: &'static str, help: &'static str) -> Self {
        let key = path.replace('_', "-");
        let flag = key.replace('.', "-");
        let about = About {
            variable: variable_of(&flag),
            key,
            flag,
            heading,
            help: help.trim(),
            value_name: T::NAME,
            arity: T::ARITY,
            default: None,
            range: None,
            see: None,
            is_common: false,
            is_secret: false,
        };
        Builder { about, parse: T::parse_all, format: T::format, is_in_range: Box::new(|_| true) }
    }

    /// Lists the option in the help of `synod serve`, because most operators need it.
    pub(super) fn common(mut self) -> Self {
        self.about.is_common = true;
        self
    }

    /// Hides the variable's value in the help.
    pub(super) fn secret(mut self) -> Self {
        self.about.is_secret = true;
        self
    }

    pub(super) fn see(mut self, document: &'static str) -> Self {
        self.about.see = Some(document);
        self
    }

    pub(super) fn value_name(mut self, name: &'static str) -> Self {
        self.about.value_name = name;
        self
    }

    /// Overrides the flag, and the variable with it.
    pub(super) fn flag(mut self, flag: &str) -> Self {
        self.about.flag = flag.to_owned();
        self.variable(&variable_of(flag))
    }

    pub(super) fn variable(mut self, variable: &str) -> Self {
        self.about.variable = variable.to_owned();
        self
    }

    /// Overrides how a flag or a variable is split into the items of a list.
    pub(super) fn split(mut self, split: fn(&str) -> Vec<&str>) -> Self {
        self.about.arity = Arity::List(split);
        self
    }

    pub(super) fn parser(mut self, parse: fn(&[String]) -> Result<T, InvalidValue>) -> Self {
        self.parse = parse;
        self
    }

    /// Sets the inclusive range. An optional value may also be absent.
    pub(super) fn range(mut self, min: T, max: T) -> Self
    where
        T: PartialOrd,
    {
        let bounds = (self.format)(&min).zip((self.format)(&max));
        self.about.range = bounds.map(|(min, max)| format!("{min} to {max}"));
        let range = min..=max;
        self.is_in_range = Box::new(move |value| range.contains(value));
        self
    }

    pub(super) fn bind(self, field: fn(&mut Config) -> &mut T) -> Declaration {
        let Builder { mut about, parse, format, is_in_range } = self;
        about.default = format(field(&mut Config::default()));

        let key = about.key.clone();
        let range = about.range.clone().unwrap_or_default();
        Declaration {
            about,
            set: Box::new(move |config, texts| {
                *field(config) = parse(texts)?;
                Ok(())
            }),
            check: Box::new(move |config| {
                let value = &*field(config);
                let text = format(value)?;
                (!is_in_range(value)).then(|| format!("{key}: {text} is out of range: use {range}"))
            }),
        }
    }
}

impl Builder<u64> {
    /// Makes the number a size in bytes, which may have a unit. Must come before [`Builder::range`].
    pub(super) fn size(mut self) -> Self {
        self.format = |bytes| Some(format_size(*bytes));
        self.value_name("SIZE").parser(|texts| parse_size(single(texts)?))
    }
}

fn variable_of(flag: &str) -> String {
    format!("SYNOD_{}", flag.to_ascii_uppercase().replace('-', "_"))
}
