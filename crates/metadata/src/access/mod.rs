//! Access control: policies, authorization of requests, tokens, and the hash chain of the audit log. Everything here is
//! pure, and takes texts and times as arguments. Start reading at `Gate` in `gate.rs`.
//!
//! Requests are denied by default: when there is no policy, when the policy is broken or not yet known to this node,
//! and when the caller is anonymous.

mod acl;
mod action;
mod audit;
mod csv;
mod evaluator;
mod gate;
mod pattern_index;
mod policy;
mod released;
pub mod scram;
mod subject;
mod token;

pub use acl::{AclResourceType, KafkaAcl, Named, Operation};
pub use action::{Action, Actions};
pub use audit::{
    AuditChainError, AuditEntry, AuditEvent, AuditHashChain, AuditSink, AuditWriteCounts,
    verify_line,
};
pub use evaluator::{BrokenPolicy, Evaluator};
pub use gate::{
    AuthorizationCache, Denied, Gate, Policies, PolicyDoubt, PolicyStanding, PolicyState,
    truncate_object,
};
pub use policy::{
    ANYONE, BACKUPS, Effect, Membership, Policy, PolicyError, ROLE_PREFIX, RULES_MAX, Rule,
    is_subject,
};
pub use released::{PermissionUse, RecordedUses, ReleasedRules, USES_MAX};
pub use subject::{KAFKA_PRINCIPAL_PREFIX, read_subject};
pub use token::{
    IdentityProvider, KeyFingerprint, PROVIDER_PREFIX, RequiredTokenClaims, SigningKeys,
    TokenError, TokenKeyFileError, TokenKeys, TokenSigningAlgorithm, VerifiedToken, is_token,
    new_token,
};

#[cfg(test)]
mod tests;
