//! The ways in which WebAssembly can fail. Each has its own class in JavaScript.

use wasmtime::Trap;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The bytes are invalid, or this process cannot run them.
    #[error("{0}")]
    Compile(String),
    /// The imports do not match the module.
    #[error("{0}")]
    Link(String),
    #[error("{0}")]
    Trap(String),
    /// A size or an index is too large, or the stack has overflowed.
    #[error("{0}")]
    Range(String),
    #[error("a v128 value cannot pass between WebAssembly and JavaScript")]
    Vector,
    /// [`Host::may_continue`](crate::Host::may_continue) has returned false.
    #[error("interrupted")]
    Interrupted,
    /// An import has failed, and the host knows why.
    #[error("an import has failed")]
    Import,
}

impl Error {
    /// Classifies an error of wasmtime. `otherwise` creates the error unless running code has failed.
    pub(crate) fn classify(error: wasmtime::Error, otherwise: fn(String) -> Self) -> Self {
        match error.downcast_ref::<Trap>() {
            Some(Trap::Interrupt) => Self::Interrupted,
            Some(Trap::StackOverflow) => Self::stack_overflow(),
            Some(trap) => Self::Trap(trap.to_string()),
            None => error
                .downcast::<Self>()
                .unwrap_or_else(|error| otherwise(format!("{error:#}"))),
        }
    }

    pub fn stack_overflow() -> Self {
        Self::Range("Maximum call stack size exceeded".to_owned())
    }
}
