//! Limits on calls, so that callers do not add to a server's trouble: rate limits, a circuit breaker, and retries
//! with backoff. All decisions are pure, with time and chance as arguments; only thin layers around them wait.
//!
//! These limits do not come from a crate. Each is about a page, and the available crates guarantee
//! less: a strict limit for every window, one trial at a time while half open, and time as an argument.

#![warn(missing_docs)]

mod backoff;
mod breaker;
mod chance;
mod class;
mod guarded;
mod limiter;
mod open_files;
mod retry;
mod sliding_window;
pub mod tls;
mod token_bucket;

#[doc(hidden)] // internal
pub use backoff::Backoff;
pub use breaker::{
    Admission, Breaker, BreakerOpen, BreakerOptions, BreakerState, CircuitBreaker, Permit,
    Transition,
};
pub use chance::chance_of_machine;
pub use class::{Classify, ErrorClass, Marked, permanent, retryable};
pub use duramen_model::{Clock, ManualClock, SystemClock};
pub use guarded::{Guarded, GuardedError};
pub use limiter::Limiter;
pub use open_files::{FileClaim, OpenFiles, OpeningLog, Usage};
pub use retry::{Outcome, RetryPolicy, retry};
pub use sliding_window::SlidingWindow;
pub use token_bucket::{TokenBucket, TokenBucketOptions};

// The name in earlier releases.
#[doc(hidden)]
pub use Transition as Turn;
