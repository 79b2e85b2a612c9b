//! Enums whose values are fixed names.

/// A name that is not a value of its enum.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{name:.80}` is unknown: use one of {}", known.join(", "))]
pub struct UnknownName {
    pub(crate) name: String,
    pub(crate) known: &'static [&'static str],
}

/// Declares an enum that has the same names in JSON, in `Display` and in `FromStr`.
macro_rules! names {
    ($(#[$meta:meta])* pub enum $type:ident { $($(#[$doc:meta])* $variant:ident = $name:literal,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
        pub enum $type {
            $($(#[$doc])* #[serde(rename = $name)] $variant,)*
        }

        impl $type {
            /// Names of all values.
            pub const NAMES: &'static [&'static str] = &[$($name),*];

            /// Returns the value's name in the API.
            pub fn name(self) -> &'static str {
                Self::NAMES[self as usize]
            }
        }

        impl std::fmt::Display for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.name())
            }
        }

        impl std::str::FromStr for $type {
            type Err = $crate::UnknownName;

            fn from_str(name: &str) -> Result<Self, Self::Err> {
                match name {
                    $($name => Ok(Self::$variant),)*
                    _ => Err($crate::UnknownName { name: name.to_owned(), known: Self::NAMES }),
                }
            }
        }
    };
}
