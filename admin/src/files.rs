//! What is asked about the files of a mounted volume, through its mount or of their partitions.

pub mod du;
pub mod info;
pub mod journal;
pub mod place;
pub mod quota;
pub mod trash;
pub mod warm;
pub mod write_behind;
