//! What tells one client from another in `duramen clients`.

use duramen_metadata::cluster::CLIENT_ID_BYTES_MAX;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

/// The length to which the name of a client's software is cut.
const SOFTWARE_BYTES_MAX: usize = 128;

/// What a request says about its client. Nothing proves it.
#[derive(Debug, Clone, Copy, Default)]
pub struct ClientLabels<'r> {
    pub client_id: &'r [u8],
    pub software: &'r [u8],
}

impl<'r> ClientLabels<'r> {
    /// Returns the client id and the software, each cut to its limit.
    pub(crate) fn within_limits(self) -> [&'r [u8]; 2] {
        [(self.client_id, CLIENT_ID_BYTES_MAX), (self.software, SOFTWARE_BYTES_MAX)]
            .map(|(label, bytes_max)| &label[..label.len().min(bytes_max)])
    }
}

/// The connections that agree in all these fields are one client.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientIdentity {
    /// `None` if the client has not authenticated.
    pub user: Option<Arc<str>>,
    pub address: IpAddr,
    pub protocol: &'static str,
    pub client_id: Arc<str>,
    pub software: Arc<str>,
}

impl ClientIdentity {
    pub(crate) fn new(
        user: Option<Arc<str>>,
        address: IpAddr,
        protocol: &'static str,
        labels: ClientLabels<'_>,
    ) -> Self {
        let [client_id, software] =
            labels.within_limits().map(|it| String::from_utf8_lossy(it).into());
        Self { user, address: address.to_canonical(), protocol, client_id, software }
    }
}

/// Names the client in a sentence.
impl fmt::Display for ClientIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the client")?;
        if !self.client_id.is_empty() {
            write!(f, " {:?}", self.client_id)?;
        }
        if let Some(user) = &self.user {
            write!(f, " of the user {user}")?;
        }
        write!(f, " at {}", self.address)
    }
}
