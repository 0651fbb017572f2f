//! Regression scripts for lasting and partial faults.

use super::Regression;

pub static ALL: &[Regression] = &[];
