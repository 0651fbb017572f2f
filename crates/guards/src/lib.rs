//! Guards that keep callers from overloading a struggling server: rate limits, a circuit breaker, and retries with
//! backoff. All decisions are pure, with time and randomness as arguments; only thin wrappers around them wait. Start
//! reading at `Guarded`, which combines them. The `tls` module handles certificates.
//!
//! These guards do not come from a third-party crate. Each is about a page of code, and the available crates lack what
//! is needed here: a rate limit that holds in every time window, a half-open breaker that admits one probe call at a
//! time, and functions that take the current time as an argument.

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
