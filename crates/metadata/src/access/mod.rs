//! Access control: policies, decisions on requests, tokens, and the hash chain
//! of the audit log. Everything here is pure: texts and times are arguments.
//!
//! In doubt a request is denied: without a policy, with one that is
//! broken or not known to this node yet, and for subjects without a name.

mod acl;
mod action;
mod audit;
mod csv;
mod evaluator;
mod gate;
mod policy;
pub mod scram;
mod token;

pub use acl::{Acl, Named, Operation, Resource};
pub use action::{Action, Actions};
pub use audit::{
    AUDIT_TOPIC, AuditCounts, AuditEntry, AuditFault, AuditNote, AuditSink, Chain, verify_line,
};
pub use evaluator::{BrokenPolicy, Evaluator};
pub use gate::{DecisionCache, Denied, Gate, OPEN_TO_ALL, Policies, PolicyState, nameable};
pub use policy::{
    ANYONE, Effect, Membership, Policy, PolicyError, ROLE_PREFIX, RULES_MAX, Rule, is_subject,
};
pub use token::{
    KeyFingerprint, KeyKind, Secret, TokenError, TokenKeys, TokenKeysError, TokenTerms,
    VerifiedToken, is_token, new_token,
};

// `duramen::node` was released with these names.
#[doc(hidden)]
pub use {Evaluator as Judge, Policies as Laws, PolicyState as Law};

#[cfg(test)]
mod tests;
