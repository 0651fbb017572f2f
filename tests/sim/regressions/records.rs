//! Regression scripts for records, transactions and backups.

use super::Regression;

pub static ALL: &[Regression] = &[];
