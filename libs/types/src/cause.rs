//! Why something failed, as a value. Code branches on these types, and the text beside them is only for users.

use crate::StoreId;
use std::fmt;

/// How a store fails. The numbers are on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoreFault {
    /// None of the following.
    Other = 1,
    /// A master cannot load its credential or its master key.
    NoKeys = 2,
    /// The bucket or directory does not exist.
    NoBucket = 3,
    /// It refuses the keys.
    Denied = 4,
    /// No connection can be made.
    Unreachable = 5,
    /// It throttles requests, or has an internal error.
    Busy = 6,
    /// It does not reply in time.
    TimedOut = 7,
    /// It refuses the request itself.
    Refused = 8,
    /// The bucket is in another region.
    WrongRegion = 9,
    /// The marker that names its cluster is missing.
    MarkerMissing = 10,
    /// The marker was missing, and a probe has written it again.
    MarkerReplaced = 11,
    /// A metanode finds no marker of its cluster at the store's address.
    NotOurs = 12,
    /// It has no space left.
    Full = 13,
}

impl StoreFault {
    /// The fault with this number. Those of later releases are [`StoreFault::Other`].
    pub fn from_code(code: u32) -> StoreFault {
        use StoreFault::*;
        let known = [NoKeys, NoBucket, Denied, Unreachable, Busy, TimedOut, Refused, WrongRegion];
        let mut known = known.into_iter().chain([MarkerMissing, MarkerReplaced, NotOurs, Full]);
        known.find(|fault| *fault as u32 == code).unwrap_or(Other)
    }
}

/// The causes that some code treats differently from others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// This store fails. A source, which has no ID, is store 0.
    Store(StoreId, StoreFault),
    /// A change of a store's master key was interrupted.
    UnfinishedRekey,
    /// A metanode's disk is full.
    DiskFull,
    /// The caller's CA file is missing or unusable, or does not vouch for the server.
    Certificate,
    /// The server's certificate has expired.
    ExpiredCertificate,
    /// The server is of an earlier release that does not know the request, so it has not executed it.
    UnknownRequest,
}

impl Cause {
    /// Whether the remedy is in the files for TLS.
    pub fn is_tls(self) -> bool {
        matches!(self, Cause::Certificate | Cause::ExpiredCertificate)
    }
}

/// A message with its cause, if that is known.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Failure {
    /// Human-readable text.
    pub text: String,
    /// For code.
    pub cause: Option<Cause>,
}

impl Failure {
    /// A failure of a store.
    pub fn of_store(store: StoreId, fault: StoreFault, text: String) -> Failure {
        Failure { text, cause: Some(Cause::Store(store, fault)) }
    }

    /// The same failure, with a text that begins with `context`.
    #[must_use]
    pub fn within(self, context: impl fmt::Display) -> Failure {
        Failure { text: format!("{context}: {}", self.text), ..self }
    }

    /// How the store fails, if one does.
    pub fn store_fault(&self) -> Option<StoreFault> {
        if let Some(Cause::Store(_, fault)) = self.cause { Some(fault) } else { None }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl From<String> for Failure {
    fn from(text: String) -> Failure {
        Failure { text, cause: None }
    }
}

impl From<&str> for Failure {
    fn from(text: &str) -> Failure {
        text.to_owned().into()
    }
}
