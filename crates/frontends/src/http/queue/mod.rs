//! The work queue's JSON API: `/ns`, `/message/…` and `/queue/…`. Errors are `{"error": "…"}`. In this API, a queue
//! within a namespace is called a topic.

mod call;
mod delivery;
pub mod enqueue;
pub mod inspect;
pub mod namespaces;
pub mod work;

pub use call::QueueHttpError;
#[cfg(test)]
pub use delivery::FIELDS as DELIVERY_FIELDS;

/// Returns whether a path belongs to the queue, which has its own error format.
pub fn serves(path: &str) -> bool {
    path == "/ns" || ["/ns/", "/message/", "/queue/"].iter().any(|start| path.starts_with(start))
}
