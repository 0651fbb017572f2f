//! The one decision whether a credential lets a request in: allow, deny, or not yet.
//!
//! Clients treat a denial as final. So a node denies only what it is sure of, and says "not yet" whenever its policy or
//! its clock may be at fault. What the caller may then do is decided by the policy, in `Gate`.

use duramen_metadata::access::{Denied, PolicyDoubt, PolicyStanding, TokenError};
use duramen_model::TimeTrust;
use std::time::Duration;

/// How an error names the caller while its token is not accepted yet.
pub(super) const UNVERIFIED_SUBJECT: &str = "the token's user";
/// The maximum lifetime that a node reports for a token while its clock is unchecked. If that clock is behind, a Kafka
/// client would otherwise re-authenticate only after its token has expired.
const UNCHECKED_LIFETIME_MAX: Duration = Duration::from_secs(2);

/// How sure a node is of its policy and of the time.
#[derive(Debug, Clone, Copy)]
pub(super) struct AccessStanding {
    pub policy: PolicyStanding,
    pub time: TimeTrust,
}

/// When a credential is judged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Occasion {
    /// The client presents it. While access control is off, a refusal only leaves the client anonymous.
    SignIn,
    /// The client makes a request in a stream or session that the credential has opened.
    Request,
    /// Like `Request`, for a client that signs in again by itself, but takes every denial as final.
    RequestOfRenewingClient,
}

/// What this node's keys, users and clock say of a credential.
#[derive(Debug, Clone)]
pub(super) enum Credential {
    /// The user's current password.
    Password,
    /// A token that is valid by this node's clock.
    Token {
        /// Whether it is an administrator's, or only reads `/metrics`.
        is_needed_in_outage: bool,
        /// Whether its user's name depends on whether the upgrade from 0.5.0 is finished.
        name_depends_on_upgrade: bool,
    },
    /// A token that has expired or is not valid yet, by this node's clock.
    OutOfTime(TokenError),
    /// A token that was accepted under a name which has ended with the upgrade.
    Renamed,
    /// Wrong or withdrawn, whatever the time.
    Invalid(Denied),
    /// The node lacks the users or the key that could tell.
    Unverifiable(Denied),
}

/// Decides whether a credential holds.
///
/// # Errors
/// [`Denied::Unauthenticated`] is final, and [`Denied::NotKnownYet`] is retriable.
pub(super) fn decide(
    standing: AccessStanding,
    occasion: Occasion,
    credential: Credential,
) -> Result<(), Denied> {
    let AccessStanding { policy, time } = standing;
    let is_sign_in = occasion == Occasion::SignIn;
    let not_yet =
        |reason: &dyn std::fmt::Display| Denied::not_known_yet(UNVERIFIED_SUBJECT, reason);
    let denied = match credential {
        _ if policy == PolicyStanding::Off && !is_sign_in => return Ok(()),
        Credential::Password => return Ok(()),
        Credential::Token { name_depends_on_upgrade: true, .. }
            if is_sign_in && standing.is_loading() =>
        {
            not_yet(&PolicyDoubt::Loading)
        }
        // A clock that is behind would admit expired tokens.
        Credential::Token { is_needed_in_outage: false, .. } if time == TimeTrust::Unchecked => {
            match policy {
                PolicyStanding::Off => return Ok(()),
                PolicyStanding::Current => not_yet(&"it has not heard the time from another node"),
                // The session may begin, because each of its requests is judged again.
                PolicyStanding::Unknown(_) if is_sign_in => return Ok(()),
                PolicyStanding::Unknown(doubt) => not_yet(&doubt),
            }
        }
        Credential::Token { .. } => return Ok(()),
        Credential::OutOfTime(_) if time < TimeTrust::OwnQuorum || standing.is_loading() => {
            not_yet(&"the token is not valid by its clock, which the cluster has not confirmed")
        }
        Credential::OutOfTime(error) => Denied::token_rejected(error.to_string()),
        Credential::Renamed => {
            not_yet(&"the upgrade has changed the names of the provider's accounts")
        }
        Credential::Invalid(denied) | Credential::Unverifiable(denied) => denied,
    };
    Err(match denied {
        Denied::Unauthenticated { message, .. }
            if occasion == Occasion::RequestOfRenewingClient =>
        {
            Denied::not_known_yet(
                "the session's user",
                format!("the client must sign in again ({message})"),
            )
        }
        denied => denied,
    })
}

impl AccessStanding {
    /// Returns for how long at most a session may rely on a token.
    pub fn token_lifetime_max(self) -> Duration {
        let is_unchecked = self.time == TimeTrust::Unchecked || self.is_loading();
        if is_unchecked { UNCHECKED_LIFETIME_MAX } else { Duration::MAX }
    }

    /// A node without its first policy may not know that it has peers, and so cannot judge its own clock.
    fn is_loading(self) -> bool {
        self.policy == PolicyStanding::Unknown(PolicyDoubt::Loading)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `+` allows, `-` denies, and `?` says "not yet". The groups of a row are the policy: off, current, stale and
    /// loading. Within a group, the time is unchecked, unconfirmed, that of the node's own quorum, and confirmed.
    const TABLE: &str = "
        sign-in   password            ++++ ++++ ++++ ++++
        sign-in   token               ++++ ?+++ ++++ ++++
        sign-in   outage-token        ++++ ++++ ++++ ++++
        sign-in   old-name            ++++ ?+++ ++++ ????
        sign-in   old-name-outage     ++++ ++++ ++++ ????
        sign-in   out-of-time         ??-- ??-- ??-- ????
        sign-in   renamed             ???? ???? ???? ????
        sign-in   invalid             ---- ---- ---- ----
        sign-in   unverifiable        ???? ???? ???? ????
        request   password            ++++ ++++ ++++ ++++
        request   token               ++++ ?+++ ?+++ ?+++
        request   outage-token        ++++ ++++ ++++ ++++
        request   old-name            ++++ ?+++ ?+++ ?+++
        request   old-name-outage     ++++ ++++ ++++ ++++
        request   out-of-time         ++++ ??-- ??-- ????
        request   renamed             ++++ ???? ???? ????
        request   invalid             ++++ ---- ---- ----
        request   unverifiable        ++++ ???? ???? ????
        renewing  password            ++++ ++++ ++++ ++++
        renewing  token               ++++ ?+++ ?+++ ?+++
        renewing  outage-token        ++++ ++++ ++++ ++++
        renewing  old-name            ++++ ?+++ ?+++ ?+++
        renewing  old-name-outage     ++++ ++++ ++++ ++++
        renewing  out-of-time         ++++ ???? ???? ????
        renewing  renamed             ++++ ???? ???? ????
        renewing  invalid             ++++ ???? ???? ????
        renewing  unverifiable        ++++ ???? ???? ????";

    #[test]
    fn every_combination_is_decided_as_the_table_says() {
        let token = |is_needed_in_outage, name_depends_on_upgrade| Credential::Token {
            is_needed_in_outage,
            name_depends_on_upgrade,
        };
        let credentials = [
            ("password", Credential::Password),
            ("token", token(false, false)),
            ("outage-token", token(true, false)),
            ("old-name", token(false, true)),
            ("old-name-outage", token(true, true)),
            ("out-of-time", Credential::OutOfTime(TokenError::Expired)),
            ("renamed", Credential::Renamed),
            ("invalid", Credential::Invalid(Denied::unauthenticated("it is wrong"))),
            ("unverifiable", Credential::Unverifiable(Denied::not_known_yet("ada", "no key"))),
        ];
        let occasions = [
            ("sign-in", Occasion::SignIn),
            ("request", Occasion::Request),
            ("renewing", Occasion::RequestOfRenewingClient),
        ];
        let policies = [
            PolicyStanding::Off,
            PolicyStanding::Current,
            PolicyStanding::Unknown(PolicyDoubt::Stale),
            PolicyStanding::Unknown(PolicyDoubt::Loading),
        ];
        let mut expected = TABLE.trim().lines();
        for (occasion_name, occasion) in occasions {
            for (name, credential) in &credentials {
                let sign = |policy, time| match decide(
                    AccessStanding { policy, time },
                    occasion,
                    credential.clone(),
                ) {
                    Ok(()) => '+',
                    Err(Denied::Unauthenticated { .. }) => '-',
                    Err(Denied::NotKnownYet { .. }) => '?',
                    Err(other) => panic!("{other}"),
                };
                let group =
                    |policy| String::from_iter(TimeTrust::ALL.map(|time| sign(policy, time)));
                let row = format!("{occasion_name:10}{name:20}{}", policies.map(group).join(" "));
                assert_eq!(Some(row.as_str()), expected.next().map(str::trim));
            }
        }
        assert_eq!(expected.next(), None);
    }
}
