//! The texts by which version 0.5.0 and this version recognise each other's errors and statuses. **They must not change
//! while a rolling upgrade from 0.5.0 is supported.** The rest of each message can be reworded freely.
//!
//! Version 0.5.0 sends a [`DetailedReason`] with the status of a call, but not with the errors of a `Produce` stream,
//! nor with the controller's rejection of a forwarded command. There its nodes and clients search the message, and so
//! does [`detailed_reason`] when the sender is such a node. Delete that function and its texts in the release after the
//! one that follows 0.5.0. The texts in [`status`] can go one release after their messages have gained codes.

use crate::DetailedReason;

/// The prefix of the error for a timestamp outside its topic's limits.
pub const INVALID_TIMESTAMP: &str = "a record's timestamp is out of range: ";
/// The prefix of the error for a batch whose partition is not enlisted in its transaction.
pub const NOT_ENLISTED: &str = "the partition is not part of the transaction yet: ";
/// The prefix of the error for a batch that arrives after its transaction's marker.
pub const TRANSACTION_ENDED: &str = "the transaction has ended: ";
/// The prefix of the error for a batch that conflicts with another transaction.
pub const TRANSACTION_CONFLICT: &str = "the batch conflicts with a transaction: ";
/// The name of the limit in the error for a record that is too large.
pub const RECORD_LIMIT: &str = "(log.record_bytes_max)";
/// The prefix of a plugin's rejection. The plugin's name follows it.
pub const THE_PLUGIN: &str = "the plugin ";
/// The prefix of the error for an unknown topic.
pub const NO_TOPIC: &str = "there is no topic";
/// The prefix of the errors for a rejected token.
pub const THE_TOKEN: &str = "the token";
/// A fragment of the error for a token whose key the node lacks.
pub const FETCH_PROVIDER_KEY: &str = "fetch the token's key (kid) from the identity provider";
/// A fragment of the errors for a rejected password.
pub const THE_PASSWORD: &str = "the password";
/// The text after the client's name in an access denial. A later `": "` means that adding an ACL would not help.
pub const NOT_PERMITTED: &str = " not permitted to ";
/// The prefix of the error for removing ACLs that the policy does not have.
pub const NO_ACL: &str = "the policy does not hold that";
/// The prefix of the error for an unknown user.
pub const NO_USER: &str = "there is no user";
/// The prefix of the error for a user without a quota.
pub const NO_QUOTA: &str = "there is no quota";
/// The error for a missing default quota.
pub const NO_DEFAULT_QUOTA: &str = "there is no default quota";

/// Returns the reason that an error's `detailed_reason` field names. Only if the field is absent, as it is from nodes of
/// 0.5.0, does the message decide. Later nodes send an empty field for an error without a detailed reason.
pub fn detailed_reason(field: Option<&str>, message: &str) -> Option<DetailedReason> {
    if let Some(code) = field {
        return DetailedReason::from_code(code);
    }
    let prefixes = [
        (INVALID_TIMESTAMP, DetailedReason::InvalidTimestamp),
        (NOT_ENLISTED, DetailedReason::NotEnlisted),
        (TRANSACTION_ENDED, DetailedReason::TransactionEnded),
        (TRANSACTION_CONFLICT, DetailedReason::TransactionConflict),
        (THE_PLUGIN, DetailedReason::Plugin),
        (NO_TOPIC, DetailedReason::UnknownTopic),
        (THE_TOKEN, DetailedReason::Token),
        (NO_ACL, DetailedReason::UnknownAcl),
        (NO_USER, DetailedReason::UnknownUser),
        (NO_QUOTA, DetailedReason::UnknownQuota),
        (NO_DEFAULT_QUOTA, DetailedReason::UnknownQuota),
    ];
    let fragments = [
        (RECORD_LIMIT, DetailedReason::RecordTooLarge),
        (FETCH_PROVIDER_KEY, DetailedReason::ProviderKey),
        (THE_PASSWORD, DetailedReason::Password),
    ];
    let by_prefix = prefixes.into_iter().find(|(text, _)| message.starts_with(text));
    let by_fragment = fragments.into_iter().find(|(text, _)| message.contains(text));
    match (by_prefix, message.split_once(NOT_PERMITTED)) {
        (Some((_, reason)), _) => Some(reason),
        (None, Some((_, request))) if request.contains(": ") => Some(DetailedReason::Forbidden),
        (None, Some(_)) => Some(DetailedReason::MissingPermission),
        (None, None) => by_fragment.map(|(_, reason)| reason),
    }
}

/// Texts in responses that have no codes in 0.5.0. The command line and the Python package match on them.
pub mod status {
    /// The text that follows a member's name in the problem that reports the member as unreachable.
    pub const NOT_THERE: &str = " is not there: ";
    /// The prefix of a problem that a node reports about itself.
    pub const THIS_NODE: &str = "this node ";
    /// The prefix of the queue's HTTP error for a namespace whose name a topic already has.
    pub const NAME_TAKEN: &str = "there is a topic of this name";
}

#[cfg(test)]
mod tests {
    use super::*;
    use DetailedReason as Reason;

    /// Messages as nodes of 0.5.0 send them. They are literals, so that a changed constant fails the test.
    const MESSAGES: &[(Reason, &str)] = &[
        (Reason::InvalidTimestamp, "a record's timestamp is out of range: 1 is more than 5 ms"),
        (Reason::NotEnlisted, "the partition is not part of the transaction yet: producer 7"),
        (Reason::TransactionEnded, "the transaction has ended: the batch of producer 7"),
        (Reason::TransactionConflict, "the batch conflicts with a transaction: producer 7"),
        (Reason::RecordTooLarge, "a record is too large (log.record_bytes_max); send smaller ones"),
        (Reason::Plugin, "the plugin schema rejects the records: ada not permitted to omit the id"),
        (Reason::UnknownTopic, "there is no topic \"deleted\"; there are \"log\""),
        (Reason::Token, "the token has expired: get a new one"),
        (Reason::Token, "the token's signature does not match"),
        (Reason::Password, "the name or the password is wrong"),
        (Reason::MissingPermission, "ada not permitted to produce to log"),
        (Reason::Forbidden, "ada not permitted to produce to audit: nodes write it"),
        (Reason::UnknownAcl, "the policy does not hold that; nothing was removed"),
        (Reason::UnknownUser, "there is no user ada"),
        (Reason::UnknownQuota, "there is no quota of ada"),
        (Reason::UnknownQuota, "there is no default quota"),
        (Reason::ProviderKey, "able to fetch the token's key (kid) from the identity provider yet"),
    ];

    #[test]
    fn the_text_decides_only_if_the_field_is_absent() {
        for (reason, message) in MESSAGES {
            assert_eq!(detailed_reason(None, message), Some(*reason), "{message}");
            assert_eq!(detailed_reason(Some(""), message), None);
            assert_eq!(detailed_reason(Some("OF_A_LATER_RELEASE"), message), None);
        }
        assert_eq!(detailed_reason(None, "other words"), None);
        for reason in Reason::ALL.iter().copied() {
            assert_eq!(detailed_reason(Some(reason.code()), "other words"), Some(reason));
        }
    }

    #[test]
    fn the_texts_without_a_code_are_unchanged() {
        assert_eq!(status::NOT_THERE, " is not there: ");
        assert_eq!(status::THIS_NODE, "this node ");
        assert_eq!(status::NAME_TAKEN, "there is a topic of this name");
    }
}
