//! State that one actor writes and many read.
//!
//! Invariant: only the owning actor calls `write`. Readers hold the lock briefly, and never across an await.

use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

/// A value with one writer.
pub struct SingleWriter<T>(Arc<RwLock<T>>);

impl<T> SingleWriter<T> {
    /// A shared value.
    pub fn new(value: T) -> Self {
        Self(Arc::new(RwLock::new(value)))
    }

    /// Locks the value for reading.
    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the value. For its writer alone.
    pub fn write<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        change(&mut self.0.write().unwrap_or_else(PoisonError::into_inner))
    }
}

impl<T> Clone for SingleWriter<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> std::fmt::Debug for SingleWriter<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(std::any::type_name::<Self>())
    }
}
