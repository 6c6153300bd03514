//! The hooks through which tests change the product: a process dies at a step that the test chose, or has a bug that
//! the test's oracles must notice. Only builds with the feature `test-hooks` have them, and no release does. Without
//! the feature [`HOOKS`] is false, and the compiler leaves out whatever depends on it.

use std::{ffi::OsString, ops::Deref};

/// Whether this build has the hooks.
pub const HOOKS: bool = cfg!(feature = "test-hooks");

/// An environment variable that only tests set.
#[inline(always)] // so that a build without the hooks does not even have the variable's name
pub fn variable(name: &str) -> Option<OsString> {
    if HOOKS { std::env::var_os(name) } else { None }
}

/// Whether a test injects this bug into the process. `FUSEFS_PLANT` is a comma-separated list of bugs.
#[inline(always)]
pub fn injected(bug: &str) -> bool {
    HOOKS && variable("FUSEFS_PLANT").is_some_and(|list| list.to_string_lossy().split(',').any(|b| b == bug))
}

/// What a test can set in a value of the product.
pub trait Injection: Copy + 'static {
    /// Nothing is injected.
    const NONE: &'static Self;
}

impl Injection for bool {
    const NONE: &'static bool = &false;
}

/// A value that only tests set. Without the hooks it reads as [`Injection::NONE`], whatever was set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForTests<T>(T);

impl<T: Injection> From<T> for ForTests<T> {
    fn from(value: T) -> ForTests<T> {
        ForTests(value)
    }
}

impl<T: Injection> Default for ForTests<T> {
    fn default() -> ForTests<T> {
        ForTests(*T::NONE)
    }
}

impl<T: Injection> Deref for ForTests<T> {
    type Target = T;
    #[inline]
    fn deref(&self) -> &T {
        if HOOKS { &self.0 } else { T::NONE }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `cargo test -p fusefs-types` builds without the hooks, `cargo test --workspace` with them.
    #[test]
    fn a_build_without_the_hooks_ignores_what_is_injected() {
        assert!(!*ForTests::<bool>::default());
        assert_eq!(*ForTests::from(true), HOOKS);
        assert_eq!(variable("PATH"), std::env::var_os("PATH").filter(|_| HOOKS));
        assert!(!injected("nothing"));
    }
}
