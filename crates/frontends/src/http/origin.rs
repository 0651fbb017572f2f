//! Blocks cross-origin requests from browsers. Otherwise any web site could send requests from the user's machine, with
//! the user's client certificate. Browsers name the requesting site in the `Origin` header. Other clients do not send
//! that header, and are not affected.

use super::error::HttpError;
use arc_swap::ArcSwapOption;
use duramen_net::browser::{CheckedClients, host_name, uses_foreign_name};
use http::uri::Authority;
use http::{HeaderMap, StatusCode, header};
use std::sync::Arc;

/// The names by which clients may reach a node that has neither TLS nor access control.
#[derive(Debug, Clone, Default)]
pub struct AllowedHostNames {
    /// The allowed host names from the node's settings. Each may include a port.
    pub configured: Vec<String>,
    /// The address advertised to Kafka clients, which may change while the node runs.
    pub kafka_advertised: Arc<ArcSwapOption<String>>,
}

impl AllowedHostNames {
    fn contains(&self, name: &str) -> bool {
        let advertised = self.kafka_advertised.load();
        let mut all = self.configured.iter().chain(advertised.as_deref());
        all.any(|known| host_name(known).is_some_and(|known| known == name))
    }
}

/// Checks that a request comes from a client other than a browser, or from a web page that this port has served.
///
/// `names` lists the host names that the `checked` clients may use. This prevents DNS rebinding, in which a web site
/// points its own name at the node. Pass `None` if TLS or access control already prevents that attack.
pub fn check(
    headers: &HeaderMap,
    names: Option<&AllowedHostNames>,
    checked: CheckedClients,
) -> Result<(), HttpError> {
    let is_foreign =
        |names: &AllowedHostNames| uses_foreign_name(headers, checked, |name| names.contains(name));
    let message = if is_cross_origin(headers) {
        "cross-origin requests are rejected: Origin differs from Host. A proxy must pass the Host \
         header on unchanged"
    } else if names.is_some_and(is_foreign) {
        "without TLS or access control, the node does not accept this name in the Host header: it \
         could be that of another web site. Use localhost or an IP address, or add the name to \
         http.host_names (DURAMEN_HTTP_HOST_NAMES=NAME)"
    } else {
        return Ok(());
    };
    Err(HttpError::new(StatusCode::FORBIDDEN, "foreign_origin", message))
}

fn is_cross_origin(headers: &HeaderMap) -> bool {
    let Some(origin) = headers.get(header::ORIGIN) else { return false };
    let page = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
    let page = page.and_then(|(_, authority)| authority.parse::<Authority>().ok());
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    page.zip(host).is_none_or(|(page, host)| page != host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pages_of_the_port_itself_pass() {
        for (origin, host, [authenticated, open]) in [
            ("http://127.0.0.1:8080", "127.0.0.1:8080", [true, true]),
            ("http://[::1]:8080", "[::1]:8080", [true, true]),
            ("http://localhost:8080", "LOCALHOST:8080", [true, true]),
            ("https://n1.example", "n1.example", [true, false]),
            ("http://localhost.example", "localhost.example", [true, false]),
            ("http://127.0.0.1:3000", "127.0.0.1:8080", [false, false]),
            ("https://other.example", "127.0.0.1:8080", [false, false]),
            ("null", "null", [false, false]),
        ] {
            let headers = [(header::ORIGIN, origin), (header::HOST, host)];
            let headers = headers.map(|(name, value)| (name, value.parse().unwrap()));
            let headers = HeaderMap::from_iter(headers);
            assert_eq!(
                check(&headers, None, CheckedClients::Browsers).is_ok(),
                authenticated,
                "{origin}"
            );
            assert_eq!(
                check(&headers, Some(&AllowedHostNames::default()), CheckedClients::Browsers)
                    .is_ok(),
                open,
                "{origin}"
            );
        }
    }
}
