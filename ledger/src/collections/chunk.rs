//! A copy-on-write chunk of table rows.

use std::sync::Arc;

/// Rows of a table, owned or shared with frozen copies.
///
/// Only shared chunks are reference-counted: counting all of them would cost a locked instruction at each change, and a
/// posting makes two.
#[derive(Clone)]
pub(crate) enum Chunk<T> {
    /// No frozen copy uses them.
    Owned(Vec<T>),
    /// Frozen copies may still use them.
    Shared(Arc<Vec<T>>),
}

impl<T: Clone> Chunk<T> {
    pub(crate) fn with_capacity(rows: usize) -> Chunk<T> {
        Chunk::Owned(Vec::with_capacity(rows))
    }

    pub(crate) fn rows(&self) -> &[T] {
        match self {
            Chunk::Owned(rows) => rows,
            Chunk::Shared(rows) => rows,
        }
    }

    /// The rows, for changing them. Copies them first if a frozen copy uses them.
    pub(crate) fn make_mut(&mut self) -> &mut Vec<T> {
        if let Chunk::Shared(rows) = self {
            *self = Chunk::Owned(Arc::unwrap_or_clone(std::mem::take(rows)));
        }
        match self {
            Chunk::Owned(rows) => rows,
            Chunk::Shared(_) => unreachable!("the chunk was just made `Owned`"),
        }
    }

    /// Shares the rows with a frozen copy.
    pub(crate) fn share(&mut self) -> Arc<Vec<T>> {
        if let Chunk::Owned(rows) = self {
            *self = Chunk::Shared(Arc::new(std::mem::take(rows)));
        }
        match self {
            Chunk::Shared(rows) => Arc::clone(rows),
            Chunk::Owned(_) => unreachable!("the chunk was just made `Shared`"),
        }
    }
}
