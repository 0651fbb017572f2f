//! Regression scripts for operators' actions.

use super::Regression;

pub static ALL: &[Regression] = &[];
