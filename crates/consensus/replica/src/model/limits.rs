//! Names of the limits of a data model.

/// Declares the enum `Limit` of a data model. Each variant has the name of the option that sets the limit.
///
/// Members may have different options. So the member that receives a request checks it before it proposes a
/// command, or puts its limit into the command.
#[macro_export]
macro_rules! limits {
    ($($variant:ident = $name:literal,)*) => {
        /// A limit at which requests are refused.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Limit {
            $(#[doc = concat!("`", $name, "`.")] $variant,)*
        }

        impl Limit {
            /// Names of all limits, in the order of their declaration.
            pub const NAMES: &[&str] = &[$($name,)*];

            /// Returns the name in logs and metrics. It is that of the member's option.
            pub fn name(self) -> &'static str {
                Self::NAMES[self as usize]
            }
        }
    };
}
