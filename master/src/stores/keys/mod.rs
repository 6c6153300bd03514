//! The keys of stores: those that encrypt data, and the credentials that masters and mounts use.

pub(crate) mod check;
pub(crate) mod master;
pub(crate) mod role;
pub(crate) mod volume;
