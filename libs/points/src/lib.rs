//! Restore points as a bucket holds them (`docs/design/backup.md`): the catalogs that list them, the objects of their
//! images, and the keyrings that open both. The servers write these objects, and `admin` reads and copies them.

pub mod catalogs;
pub mod images;
pub mod keyrings;
