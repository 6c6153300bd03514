//! Vocabulary of fusefs: identifiers, operations, errors, limits and the traits behind which the outside world hides.
//!
//! This crate is the only one that everything else may depend on. It does no I/O, reads no clock and knows no
//! protobuf; the rules in `ARCHITECTURE.md` say what may depend on what.

pub mod acl;
pub mod attr;
pub mod auth;
pub mod build;
pub mod cause;
pub mod check;
pub mod cluster;
pub mod command;
pub mod credit;
pub mod env;
pub mod envelope;
pub mod error;
pub mod extent;
pub mod external;
pub mod hlc;
pub mod hooks;
pub mod ids;
pub mod key;
pub mod limits;
pub mod lock;
pub mod metrics;
pub mod name;
pub mod ops;
pub mod panics;
pub mod problems;
pub mod publish;
pub mod quota;
pub mod root;
pub mod signing;
pub mod space;
pub mod stream;
pub mod trash;
pub mod tree;
pub mod txn;
pub mod units;
pub mod users;
pub mod write_behind;

pub use attr::{Attr, FileKind, Mode, Time};
pub use cause::{Cause, Failure, StoreFault};
pub use cluster::backup;
pub use env::{Clock, Rng};
pub use error::{FsError, FsResult};
pub use extent::{Extent, ObjectId, Source};
pub use hlc::{Hlc, HlcClock};
pub use ids::*;
pub use key::{KeyRange, RangeKey, RangeSet};
pub use name::Name;
pub use ops::read_lease;
pub use root::RootDir;
