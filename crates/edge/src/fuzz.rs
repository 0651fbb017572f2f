//! Entry points for the fuzz target `forwarded`. They process headers in the same way as the edge.

use super::forwarded::{PublicSiteAddress, add_forwarding_headers, rewrite_location};
use http::header::{HeaderMap, HeaderValue, LOCATION};
use http::{Uri, request::Parts};
use std::fmt::Debug;
use std::net::IpAddr;

/// Adds the forwarding headers to the request of the client at `peer`. Returns the request's `PublicSiteAddress` (the site
/// address that the client used), and the host part of that name.
pub fn forward(request: &mut Parts, peer: IpAddr) -> (impl Debug + Eq + use<>, String) {
    add_forwarding_headers(request, peer);
    let name = PublicSiteAddress::of(&request.headers);
    let host = name.host();
    (name, host)
}

/// Returns the origin's `Location` as the client would receive it, for a request that has passed through [`forward`].
pub fn redirect(location: HeaderValue, request: &Parts, origin: &Uri) -> HeaderValue {
    let mut response = HeaderMap::from_iter([(LOCATION, location)]);
    rewrite_location(&mut response, request, origin);
    response[LOCATION].clone()
}
