//! Conversions between messages and `fusefs-types`, both ways. `x(&X) -> pb::X` never fails; `from_x(pb::X)` checks
//! bounds and returns [`fusefs_types::FsError::Invalid`], the POSIX errno of the limit, or
//! [`fusefs_types::FsError::UpgradeNeeded`] for a oneof member that this binary does not know.

pub mod cause;
pub mod check;
pub mod common;
pub mod data;
pub mod delegation;
mod external;
pub mod image;
pub mod journaled;
pub mod lock;
pub mod look;
mod make;
pub mod master;
pub mod node;
pub mod ops;
pub mod proved;
pub mod quota;
pub mod raft;
mod read_lease;
mod reads;
mod signing;
pub mod stream;
pub mod trash;
pub mod txn;
pub mod write_behind;
