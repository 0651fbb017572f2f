//! Parses and validates the settings for an identity provider.

use super::{AccessSettings, Value};
use http::Uri;

/// The URL of an OpenID Connect provider. It uses HTTPS, and has no user, query or fragment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssuerUrl(String);

impl IssuerUrl {
    /// Returns the URL exactly as it was written, because tokens must name it exactly.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Value for Option<IssuerUrl> {
    const EXPECTED: &'static str = "\"none\", or an HTTPS URL without user and query, such as \
        \"https://login.example.net/realms/company\"";

    fn read(text: &str) -> Option<Self> {
        if text == "none" {
            return Some(None);
        }
        let is_valid = text.starts_with("https://")
            && !text.contains(['@', '?', '#'])
            && text.parse::<Uri>().is_ok();
        is_valid.then(|| Some(IssuerUrl(text.into())))
    }

    fn show(&self) -> String {
        self.as_ref().map_or("none", IssuerUrl::as_str).into()
    }
}

pub(super) fn check_oidc(access: &AccessSettings, violations: &mut Vec<(&'static str, String)>) {
    if access.token_audience.is_empty() {
        violations.push(("access.token_audience", "must name an audience, such as duramen".into()));
    }
    let Some(issuer) = &access.oidc_issuer else {
        let needed = "it has no effect without access.oidc_issuer";
        if access.oidc_ca_file.is_some() {
            violations.push(("access.oidc_ca_file", needed.into()));
        }
        if access.oidc_name_claim != ["sub"] {
            violations.push(("access.oidc_name_claim", needed.into()));
        }
        if access.oidc_audience_claim != "aud" {
            violations.push(("access.oidc_audience_claim", needed.into()));
        }
        return;
    };
    if access.oidc_name_claim.is_empty() {
        violations.push(("access.oidc_name_claim", "must name a claim, such as sub".into()));
    }
    if access.token_keys_file.is_some() && access.token_issuer == issuer.as_str() {
        let needed = "access.token_issuer is the same, so access.token_keys_file would not be \
            used: remove these two settings";
        violations.push(("access.oidc_issuer", needed.into()));
    }
}

#[cfg(test)]
mod tests {
    use crate::settings::SettingSources;

    #[test]
    fn insecure_and_ineffective_settings_are_rejected() {
        for (section, is_valid) in [
            ("oidc_issuer = 'https://a/b/'\noidc_name_claim = ['https://a.b/c', 'd']", true),
            ("oidc_issuer = 'https://a'\ntoken_keys_file = 'k'", true),
            ("oidc_issuer = 'https://a'\ntoken_keys_file = 'k'\ntoken_issuer = 'https://a'", false),
            ("oidc_issuer = 'https://a'\noidc_name_claim = []", false),
            ("oidc_issuer = 'http://a'", false),
            ("oidc_issuer = 'https://user@a'", false),
            ("oidc_name_claim = ['email']", false),
            ("oidc_ca_file = 'ca.pem'", false),
            ("oidc_audience_claim = 'client_id'", false),
            ("token_audience = 'one'", true),
            ("token_audience = []", false),
        ] {
            let file = Some(("node.toml".into(), format!("[access]\n{section}")));
            let sources = SettingSources { file, ..SettingSources::default() };
            assert_eq!(sources.merge_and_validate().is_ok(), is_valid, "{section}");
        }
    }
}
