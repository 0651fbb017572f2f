//! The limits that all ports of a node share. Front ends enforce them, and metrics and alerts read them.

use duramen_model::Clock;
use duramen_model::memory::MemoryBudget;
use duramen_net::call_limit::ConcurrentCallLimiter;
use duramen_net::quota::{ClientQuotaEnforcer, QuotaLimits};
use duramen_net::request_body::BodyMemoryBudget;
use duramen_net::response_memory::ResponseMemory;
use duramen_ops::settings::Settings;
use std::sync::Arc;

/// The node-wide limits. Clones share the same counters.
#[derive(Clone)]
pub(crate) struct NodeWideRequestLimits {
    /// The node's memory budget.
    pub memory: MemoryBudget,
    /// The memory budget for partially received requests.
    pub request_budget: BodyMemoryBudget,
    /// The memory for responses that clients have not received yet.
    pub responses: ResponseMemory,
    /// The per-client quotas for appending and reading.
    pub quotas: ClientQuotaEnforcer,
    /// The limit on concurrent gRPC calls.
    pub calls: ConcurrentCallLimiter,
}

impl NodeWideRequestLimits {
    pub fn new(
        Settings { admission, quota, rpc, .. }: &Settings,
        memory: &MemoryBudget,
        clock: &Arc<dyn Clock>,
    ) -> Self {
        let bytes = quota.bytes_per_second.map(|bytes| u32::try_from(bytes.0).unwrap_or(u32::MAX));
        let quota = QuotaLimits { requests: quota.requests_per_second, bytes };
        Self {
            memory: memory.clone(),
            request_budget: BodyMemoryBudget::in_pool(
                admission.incoming_bytes_max.len(),
                memory.requests.clone(),
            ),
            responses: ResponseMemory::new(&memory.responses),
            quotas: ClientQuotaEnforcer::new(quota, Arc::clone(clock)),
            calls: ConcurrentCallLimiter::new(rpc.calls_max as usize),
        }
    }
}
