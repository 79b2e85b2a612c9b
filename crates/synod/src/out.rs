//! Print macros that ignore a closed pipe, as in `synod sim cap | head`.
//!
//! The standard library's macros panic if the reader of standard output or standard error has closed the
//! pipe. These macros shadow them in all commands and drop such output. The command runs to its end, and its
//! exit status tells the result.

/// Like the standard library's macro, but ignores a closed pipe.
macro_rules! print {
    ($($arg:tt)*) => {{
        use std::io::Write as _;
        let _ = write!(std::io::stdout(), $($arg)*);
    }};
}

/// Like the standard library's macro, but ignores a closed pipe.
macro_rules! println {
    ($($arg:tt)*) => {{
        use std::io::Write as _;
        let _ = writeln!(std::io::stdout(), $($arg)*);
    }};
}

/// Like the standard library's macro, but ignores a closed pipe.
macro_rules! eprintln {
    ($($arg:tt)*) => {{
        use std::io::Write as _;
        let _ = writeln!(std::io::stderr(), $($arg)*);
    }};
}

/// Like the standard library's macro, but ignores a closed pipe.
macro_rules! eprint {
    ($($arg:tt)*) => {{
        use std::io::Write as _;
        let _ = write!(std::io::stderr(), $($arg)*);
    }};
}
