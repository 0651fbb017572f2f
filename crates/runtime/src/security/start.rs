//! Keeps a node from starting with settings that would undermine its access control.

use super::{ACCESS_MARKER_FILE, is_enabled, peer_proof, read_key_file};
use crate::tree::UnsafeAccess;
use duramen_metadata::access::TokenKeys;
use duramen_ops::settings::Settings;
use std::path::Path;

/// Checks the access settings of a node that is about to start. Blocks briefly on disk I/O.
pub fn check(settings: &Settings, has_peers: bool) -> Result<(), UnsafeAccess> {
    // A member that was down for `acl off` cannot know that, and does not start either.
    let is_on = is_protected(settings) || settings.access.first_admin.is_some();
    if is_on && has_peers && !settings.tls.is_on() && !peer_proof(settings).is_set() {
        return Err(UnsafeAccess::NodesLackProof);
    }
    match read_key_file(&settings.access) {
        Some(Ok((file, keys))) => check_keys_are_public(file, &keys),
        // An unusable file admits nobody, and can be repaired while the node runs.
        Some(Err(_)) | None => Ok(()),
    }
}

/// Returns whether access control is on by the node's settings, or was on when the node last ran.
pub(super) fn is_protected(settings: &Settings) -> bool {
    is_enabled(settings)
        || settings.access.policy_file.is_some()
        || settings.data_dir.join(ACCESS_MARKER_FILE).exists()
}

pub(super) fn check_keys_are_public(file: &Path, keys: &TokenKeys) -> Result<(), UnsafeAccess> {
    if keys.come_with_private_halves() {
        return Err(UnsafeAccess::PrivateTokenKey(file.to_owned()));
    }
    Ok(())
}
