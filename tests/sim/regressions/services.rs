//! Regression scripts for groups, queues and tables.

use super::Regression;

pub static ALL: &[Regression] = &[];
