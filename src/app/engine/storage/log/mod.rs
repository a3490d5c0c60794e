//! Compactions and backups of the log.

pub(crate) mod backups;
pub(crate) mod compactor;
