//! Copies or formats a plugin's configuration if its type allows that, although `Plugin::Config` has
//! no `Clone` or `Debug` bound.
//!
//! `#[plugin]` calls `ConfigProbe::new(config).copier()`. If the type lacks the bounds of
//! [`ConfigProbe::copier`], method resolution continues through `Deref` to [`NotCopyable::copier`].

use std::fmt::Debug;
use std::ops::Deref;

/// Returns a copy of a configuration for each call.
pub type ConfigCopier<C> = Box<dyn Fn() -> C + Send + Sync>;

/// A configuration that may or may not be `Clone + Send + Sync`.
pub struct ConfigProbe<'a, C>(NotCopyable<'a, C>);

/// The fallback of a [`ConfigProbe`].
pub struct NotCopyable<'a, C>(&'a C);

impl<'a, C> ConfigProbe<'a, C> {
    /// Wraps a configuration.
    pub fn new(config: &'a C) -> Self {
        Self(NotCopyable(config))
    }
}

impl<C: Clone + Send + Sync + 'static> ConfigProbe<'_, C> {
    /// Returns a function that copies the configuration.
    pub fn copier(&self) -> Option<ConfigCopier<C>> {
        let config = C::clone(self.0.0);
        Some(Box::new(move || config.clone()))
    }
}

impl<C: Debug> ConfigProbe<'_, C> {
    /// Returns the configuration's `Debug` output.
    pub fn text(&self) -> Option<String> {
        Some(format!("{:?}", self.0.0))
    }
}

impl<C> NotCopyable<'_, C> {
    /// Returns `None`.
    pub fn text(&self) -> Option<String> {
        None
    }

    /// Returns `None`.
    pub fn copier(&self) -> Option<ConfigCopier<C>> {
        None
    }
}

impl<'a, C> Deref for ConfigProbe<'a, C> {
    type Target = NotCopyable<'a, C>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}
