//! Exchanges certificate revocation lists with the controller, so that a list that reaches one node holds on all nodes,
//! and in every cluster that is restored from a backup.

use super::certificates::NodeCertificates;
use duramen_api::control::ControlApi;
use duramen_guards::tls::SharedList;
use duramen_metadata::cluster::options::OptionChange;
use duramen_metadata::cluster::revocations::{RevocationList, Revocations};
use duramen_model::Feature;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The timeout for storing a list.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after an attempt to store a list.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

const CONFLICT: &str = "this node's revocation list differs from the cluster's list of the same CA and \
    number, so the nodes reject different certificates: append the file REVOKED from another node's \
    data directory to the CA's crl.pem, revoke the certificate again, and copy the new crl.pem here";

/// Runs until the node stops. The two directions are independent, so a list that cannot be stored delays no revocation.
pub(super) async fn exchange(certificates: &NodeCertificates, control: &dyn ControlApi) {
    tokio::join!(adopt(certificates, control), publish(certificates, control));
}

async fn adopt(certificates: &NodeCertificates, control: &dyn ControlApi) {
    let mut changes = control.watch();
    let mut adopted = Revocations::default();
    loop {
        let image = control.image();
        let stored = &*image.revocations;
        if !stored.is_empty() && *stored != adopted {
            adopted.clone_from(stored);
            match certificates.tls.set_shared_lists(&stored.pem()) {
                Ok(()) => certificates.reload(true),
                Err(error) => *certificates.sharing_problem.lock() = Some(error.to_string()),
            }
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

async fn publish(certificates: &NodeCertificates, control: &dyn ControlApi) {
    let mut changes = control.watch();
    if changes.wait_for(|it| it.supports(Feature::SharedRevocations)).await.is_err() {
        return;
    }
    let mut generations = certificates.tls.watch();
    loop {
        let lists = generations.borrow_and_update().lists_to_share();
        let mut problem = None;
        for list in lists.into_iter().map(to_store) {
            problem = store(control, list).await.err().or(problem);
        }
        *certificates.sharing_problem.lock() = problem;
        if generations.changed().await.is_err() {
            return;
        }
    }
}

/// Stores a list, unless the controller has one that is as new. Fails if the other nodes will never get the list.
async fn store(control: &dyn ControlApi, list: RevocationList) -> Result<(), String> {
    loop {
        let image = control.image();
        let stored = &*image.revocations;
        if stored.conflict_with(&list) {
            return Err(CONFLICT.into());
        }
        if !stored.lack(&list) {
            return Ok(());
        }
        stored.check_room(&list).map_err(|rejection| rejection.message)?;
        if image.has_loaded() {
            // The next iteration sees whether this has worked.
            let change = OptionChange::Revocation(list.clone());
            let _ = timeout(STORE_TIMEOUT, control.change_option(None, change)).await;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

fn to_store(SharedList { authority, number, pem }: SharedList) -> RevocationList {
    RevocationList { authority, number: [(number >> 64) as u64, number as u64], pem }
}
