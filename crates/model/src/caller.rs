//! The caller of a request, as proved by its connection's certificate or by a token.

use std::fmt;
use std::sync::Arc;

/// How a caller proved its identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Proof {
    /// Not at all: a connection without TLS, and no token.
    #[default]
    None,
    /// By a certificate of the CA that this node trusts.
    Certificate,
    /// By a token that this node trusts.
    Token,
}

/// The caller of a request. Travels in the request's extensions.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Caller {
    /// The proved name; `None` for an anonymous caller.
    pub subject: Option<Arc<str>>,
    /// How the name was proved.
    pub proof: Proof,
    /// The name of the node, if the certificate has the peer role.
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
        // A name comes from outside: no control character of it may reach a terminal or a log.
        match &self.subject {
            Some(subject) => write!(f, "{}", subject.escape_debug()),
            None => f.write_str("nobody"),
        }
    }
}
