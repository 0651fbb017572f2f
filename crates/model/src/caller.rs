//! The caller of a request, as authenticated by its connection's certificate or by a token.

use std::fmt;
use std::sync::Arc;

/// The way in which a caller authenticated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Proof {
    /// The caller is not authenticated. It presented no client certificate, token or password, although its connection
    /// may use TLS.
    #[default]
    None,
    /// The caller presented a certificate from the CA that this node trusts.
    Certificate,
    /// The caller presented a token that this node trusts, or a user's correct password.
    Token,
}

/// The authenticated caller of a request. The value is stored in the request's extensions.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Caller {
    /// The authenticated name, or `None` for an anonymous caller.
    pub subject: Option<Arc<str>>,
    /// The way in which the name was authenticated.
    pub proof: Proof,
    /// The calling node's name, if its certificate has the peer role, which identifies a node of the cluster.
    pub peer: Option<Arc<str>>,
}

impl Caller {
    /// An anonymous caller.
    pub fn nobody() -> Self {
        Self::default()
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The name is untrusted input, so its control characters must not reach a terminal or a log.
        match &self.subject {
            Some(subject) => write!(f, "{}", subject.escape_debug()),
            None => f.write_str("nobody"),
        }
    }
}
