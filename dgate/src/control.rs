//! The control plane, which alone changes the state. [`Control::apply`] plans a [`ChangeSet`], compiles the new state,
//! commits it to the [`Ledger`], waits for the disk, and then lets the new snapshot serve requests. An error before the
//! commit changes nothing.

pub use dgate_control::{Control, Stale};
pub use dgate_ledger::{
    Applied, Change, ChangeSet, Changed, Codec, Ledger, LedgerError, Op, Options, Rejection,
    Revision, Unreadable,
};
