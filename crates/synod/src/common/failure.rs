//! Failures of commands, and their exit codes.

/// Failure of a command, with the message for standard error. `synod --help` lists the exit codes.
#[derive(Debug)]
pub enum Failure {
    /// The command ran, and the answer is no.
    No(String),
    /// The command line, a configuration or a script is wrong.
    Usage(String),
    /// The cluster could not be reached, or did not answer in time.
    Unreachable(String),
    /// A data directory cannot be used.
    Storage(String),
    /// A member had to stop by itself.
    Stopped(String),
    /// The program that the command ran has ended with this exit code. It has reported the reason itself.
    Program(u8),
}

impl Failure {
    pub fn code(&self) -> u8 {
        match self {
            Failure::No(_) => 1,
            Failure::Usage(_) => 2,
            Failure::Unreachable(_) => 3,
            Failure::Storage(_) => 4,
            Failure::Stopped(_) => 5,
            Failure::Program(code) => *code,
        }
    }

    /// Adds a line before the message.
    pub fn with(self, line: &str) -> Failure {
        let text = format!("{line}\n{}", self.text());
        self.with_text(text)
    }

    /// Removes the message, because it was written already. The exit code stays.
    pub fn without_text(self) -> Failure {
        self.with_text(String::new())
    }

    fn with_text(self, text: String) -> Failure {
        match self {
            Failure::No(_) => Failure::No(text),
            Failure::Usage(_) => Failure::Usage(text),
            Failure::Unreachable(_) => Failure::Unreachable(text),
            Failure::Storage(_) => Failure::Storage(text),
            Failure::Stopped(_) => Failure::Stopped(text),
            Failure::Program(_) => self,
        }
    }

    pub fn text(&self) -> &str {
        match self {
            Failure::No(text)
            | Failure::Usage(text)
            | Failure::Unreachable(text)
            | Failure::Storage(text)
            | Failure::Stopped(text) => text,
            Failure::Program(_) => "",
        }
    }
}

pub type Done = Result<(), Failure>;
