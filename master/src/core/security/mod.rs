//! Who calls a master, and what each caller may do.

pub(crate) mod access;
pub(crate) mod expiring;
pub(crate) mod tokens;
pub(crate) mod unauthenticated;
