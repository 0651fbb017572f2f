//! The calls that `duramen cluster recover` makes. Each fails if the node refuses the request or cannot be reached.

use super::bearer::AuthChannel;
use super::{Client, ClientError};
use crate::wire::pb::duramen::v1 as pb;
use pb::recoveries_client::RecoveriesClient;

impl Client {
    /// Plans or begins a recovery in place.
    pub async fn recover(
        &self,
        request: pb::RecoverRequest,
    ) -> Result<pb::RecoveryReport, ClientError> {
        self.unwrap_response(self.recoveries().recover(self.request(request)).await)
    }

    /// Returns the progress or the result of a recovery.
    pub async fn describe_recovery(
        &self,
        request: pb::DescribeRecoveryRequest,
    ) -> Result<pb::RecoveryReport, ClientError> {
        self.unwrap_response(self.recoveries().describe_recovery(self.request(request)).await)
    }

    /// Lets the nodes delete the replicas that recoveries have set aside.
    pub async fn release_retained(&self) -> Result<pb::ReleaseRetainedResponse, ClientError> {
        let request = self.request(pb::ReleaseRetainedRequest {});
        self.unwrap_response(self.recoveries().release_retained(request).await)
    }

    fn recoveries(&self) -> RecoveriesClient<AuthChannel> {
        RecoveriesClient::new(self.channel.clone())
    }
}
