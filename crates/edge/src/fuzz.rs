//! The functions that the fuzz target `forwarded` calls: they treat headers as the edge does.

use super::forwarded::{PublicName, add_forwarding_headers, rewrite_location};
use http::header::{HeaderMap, HeaderValue, LOCATION};
use http::{Uri, request::Parts};
use std::fmt::Debug;
use std::net::IpAddr;

/// Prepares the request of the client at `peer` for the origin. Returns its public name, and the host within that name.
pub fn forward(request: &mut Parts, peer: IpAddr) -> (impl Debug + Eq + use<>, String) {
    add_forwarding_headers(request, peer);
    let name = PublicName::of(&request.headers);
    let host = name.host();
    (name, host)
}

/// Returns the origin's `Location` as the client would receive it, for a request that has passed through [`forward`].
pub fn redirect(location: HeaderValue, request: &Parts, origin: &Uri) -> HeaderValue {
    let mut answer = HeaderMap::from_iter([(LOCATION, location)]);
    rewrite_location(&mut answer, request, origin);
    answer[LOCATION].clone()
}
