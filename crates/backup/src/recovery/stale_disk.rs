//! Takes a node's replicas out of service if its data directory is an old copy, such as a restored snapshot or a clone.
//! Such a node has forgotten votes and acknowledgements. The node renews a [`DirectoryToken`] in the controller's log.

use duramen_actors::task::blocking;
use duramen_api::confirmed_catalogue::ConfirmedCatalogue;
use duramen_api::control::{ControlApi, until_catalogue};
use duramen_api::image::ClusterImage;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_hooks::knob;
use duramen_log::token_file::TokenFile;
use duramen_metadata::cluster::options::OptionChange;
use duramen_model::DirectoryToken;
use duramen_model::{Feature, with_causes};
use duramen_runtime::replicas::partition::SharedReplicaDeps;
use slog::warn;
use std::time::Duration;
use tokio::time::timeout;

const NAME: &str = "cluster-token";
/// A copy that is younger than this has a valid token. A node does not renew at its start, so that a running original
/// renews before its clone does.
const RENEWAL_SECONDS: u64 = 60;

/// Renews this node's token, and returns once the catalogue has a newer one.
pub(super) async fn until_proved(context: &SharedReplicaDeps, control: &dyn ControlApi) {
    let file = TokenFile { disk: context.disk.clone(), path: context.settings.data_dir.join(NAME) };
    let interval = Duration::from_secs(knob!("node.token-seconds", RENEWAL_SECONDS, [1, 2]));
    let shared = || control.catalogue().directory_tokens.get(&control.node()?).copied();
    loop {
        // Read the file each time, because a write that reported an error may have taken effect.
        let reader = file.clone();
        let own: DirectoryToken = match blocking(move || reader.read()).await {
            Ok(own) => own,
            Err(error) => {
                warn!(context.logger, "a rollback of this disk would go unnoticed";
                    "error" => with_causes(&error));
                tokio::time::sleep(interval).await;
                continue;
            }
        };
        let is_outgrown = |_: &ClusterImage| {
            shared().is_some_and(|shared| own.is_outgrown_by(shared))
                && !is_injected(InjectedBug::TrustOwnDisk)
        };
        if timeout(interval, until_catalogue(control, is_outgrown)).await.is_ok() {
            return;
        }
        let catalogue = control.image();
        // Counting on without the controller's word would let an old copy overtake the token that exposes it.
        if catalogue.nodes.len() > 1
            && catalogue.supports(Feature::DirectoryTokens)
            && let Some(node) = control.node()
            && ConfirmedCatalogue::wait_within(control, interval).await.is_ok()
            && !is_outgrown(&catalogue)
        {
            let (writer, nonce) = (file.clone(), uuid::Uuid::new_v4().as_u64_pair().1);
            // A failure leaves an older token in the controller's log, which the next renewal replaces.
            if let Ok(next) = blocking(move || writer.renew(own, nonce)).await {
                let change = OptionChange::DirectoryToken(node, next);
                let _ = timeout(interval, control.change_option(None, change)).await;
            }
        }
    }
}
