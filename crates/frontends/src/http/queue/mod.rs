//! The work queue with JSON: `/ns`, `/message/…` and `/queue/…`. Errors are `{"error": "…"}`. Within a namespace the
//! queue of a message is called its topic.

mod call;
mod delivery;
pub mod enqueue;
pub mod inspect;
pub mod namespaces;
pub mod work;

pub use call::QueueFailure;
#[cfg(test)]
pub use delivery::FIELDS as DELIVERY_FIELDS;

/// Whether a path is one of the queue, whose errors have a form of their own.
pub fn serves(path: &str) -> bool {
    path == "/ns" || ["/ns/", "/message/", "/queue/"].iter().any(|start| path.starts_with(start))
}
