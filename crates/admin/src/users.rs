//! Lists and changes users and their quotas, for all protocols. Callers must already have checked the client's
//! permission.

use duramen_api::confirmed_catalogue::{ConfirmError, ConfirmedCatalogue};
use duramen_api::control::{Answering, ControlApi, ControlError};
use duramen_cluster::view::await_and_audit;
use duramen_metadata::cluster::options::OptionChange;
use duramen_metadata::cluster::{Outcome, QuotaChange, UserChange};
use duramen_net::authenticator::CallerAuthorizer;
use std::time::Duration;
use tokio::time::timeout;

/// The maximum time that a response waits for a change to take effect on this node.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// The retry delay suggested to a client when the controller has not confirmed that this node's users and quotas are
/// current.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// Changes a user on a client's behalf, with `time` as the timeout. The audit log records the user's name and SCRAM
/// mechanisms, but never the keys.
pub(crate) async fn change(
    control: &dyn ControlApi,
    auth: &CallerAuthorizer,
    change: UserChange,
    time: Duration,
) -> Result<(), ControlError> {
    let what = change.to_string();
    audit_and_await_change(
        control,
        auth,
        what,
        control.change_users(auth.on_behalf(), change),
        time,
    )
    .await
}

/// Changes a quota on a client's behalf, with `time` as the timeout.
pub(crate) async fn change_quota(
    control: &dyn ControlApi,
    auth: &CallerAuthorizer,
    change: QuotaChange,
    time: Duration,
) -> Result<(), ControlError> {
    // Validate first, so that an invalid name or rate is written to neither the controller's log nor the audit log.
    change.check()?;
    change.check_new_user()?;
    let what = change.to_string();
    audit_and_await_change(
        control,
        auth,
        what,
        control.change_quota(auth.on_behalf(), change),
        time,
    )
    .await
}

/// Changes an option of the cluster on a client's behalf, with `time` as the timeout.
pub(crate) async fn change_option(
    control: &dyn ControlApi,
    auth: &CallerAuthorizer,
    change: OptionChange,
    time: Duration,
) -> Result<(), ControlError> {
    let what = change.describe(&control.catalogue());
    let response = control.change_option(auth.on_behalf(), change);
    audit_and_await_change(control, auth, what, response, time).await
}

/// Records a change to a user or quota in the audit log, and waits until the change takes effect on this node.
async fn audit_and_await_change(
    control: &dyn ControlApi,
    auth: &CallerAuthorizer,
    what: String,
    response: Answering<Outcome>,
    time: Duration,
) -> Result<(), ControlError> {
    let late = || ControlError::Unknown {
        message: "the deadline passed before the change was made; it may still be applied".into(),
    };
    await_and_audit(auth, what, response, time, late).await?;
    // A timeout is not an error, because the change is already made.
    let _ = timeout(APPLY_TIMEOUT, auth.wait_for_users(control.catalogue().users.generation)).await;
    Ok(())
}

/// Returns the catalogue, once the controller's leader has confirmed within `time` that this node is up to date.
pub(crate) async fn confirm_catalogue(
    control: &dyn ControlApi,
    time: Duration,
) -> Result<ConfirmedCatalogue, ControlError> {
    match ConfirmedCatalogue::read_within(control, time).await {
        Ok(confirmed) => Ok(confirmed),
        Err(ConfirmError::Failed(error)) => Err(error),
        Err(ConfirmError::TimedOut) => {
            let message = "the controller has not confirmed that this node's metadata is \
                           current: retry the request";
            Err(ControlError::Unavailable { message: message.into(), retry_after: RETRY_AFTER })
        }
    }
}
