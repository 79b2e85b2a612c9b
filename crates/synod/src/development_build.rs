//! The warning that keeps people from deploying or measuring the result of a plain `cargo build`.

/// One line for standard error, or `None` in a release build.
pub const NOTICE: Option<&str> = if cfg!(debug_assertions) {
    Some("This is a slow development build. For full speed: cargo install --locked --path crates/synod")
} else {
    None
};
