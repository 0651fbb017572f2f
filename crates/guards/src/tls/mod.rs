//! TLS: the certificates of nodes and clients, the CAs that they trust, and the owners of certificates.
//!
//! PEM files are loaded into rustls configurations. Each configuration explicitly selects `ring` as its crypto
//! provider, because rustls would otherwise panic in a program that contains two providers. TLS 1.3 and 1.2 are
//! supported. Sessions are never resumed, by ticket or by id, so that resumption cannot bypass a revocation.
//!
//! A certificate's owner is given by the URIs in its subject alternative names; see [`Identity`].

mod authority;
mod credentials;
mod describe;
mod files;
mod identity;
mod live;
mod node_files;
mod reason;
mod revocation;
mod without_certificate;

#[cfg(test)]
mod tests;

pub use authority::{
    APPLE_DAYS_MAX, Authority, CertificateOwner, Host, IssueError, Issued, is_name,
};
pub use credentials::{ClientTls, Credentials, ExpectedServer, Side};
pub use describe::{
    Described, ExpiredAuthority, RevokedList, certificates_in, describe, lists_in, revoked_in,
    unfit,
};
pub use files::FileStamp;
pub use files::{TlsError, TlsFiles};
pub use identity::{Identity, IdentityError};
pub use live::{Faults, Generation, Reloaded, Tls};
pub use node_files::{NodeFiles, PeerIdentity};
pub use reason::{failed_handshake, in_words, is_final, is_told_by_other};
pub use revocation::SharedList;
