//! Calls an unreliable server with everything at once: rate limit, breaker, retries and a deadline.

mod http;

use duramen::guards::{
    Breaker, BreakerOptions, Clock, Guarded, Limiter, RetryPolicy, SystemClock, TokenBucketOptions,
};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// One client for each server: all its callers share the limit and the breaker.
fn client(clock: Arc<dyn Clock>) -> Guarded {
    let rate = TokenBucketOptions { capacity: 20, refill_per_second: 100 };
    let breaker = BreakerOptions {
        failures_max: 3,
        open_for: Duration::from_millis(200),
        successes_to_close: 1,
    };
    Guarded {
        limiter: Some(Limiter::new(rate, clock.clone())),
        breaker: Breaker::new(breaker, clock.clone()),
        retry: RetryPolicy { initial: Duration::from_millis(10), ..RetryPolicy::default() },
        deadline: Duration::from_secs(5),
        clock,
    }
}

#[tokio::main]
async fn main() -> io::Result<()> {
    let mut requests = 0;
    let server = http::serve(move |_| {
        requests += 1;
        // Each fourth request fails, and once three do in a row.
        if requests % 4 == 0 || requests == 9 || requests == 10 { 503 } else { 200 }
    });
    let server = server.await?;
    let client = client(Arc::new(SystemClock::new()));
    for page in 1..=14 {
        let path = format!("/{page}");
        let outcome = client.execute(async || http::get(server, &path).await).await;
        let result = outcome.result.unwrap_or_else(|error| error.to_string());
        println!("{path}: {result} ({} attempts, {})", outcome.attempts, client.breaker.state());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen::guards::{GuardedError, ManualClock};
    use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

    #[tokio::test]
    async fn short_failures_stay_hidden_and_long_ones_are_reported_at_once() {
        let is_down = Arc::new(AtomicBool::new(false));
        let down = is_down.clone();
        let mut requests = 0;
        let server = http::serve(move |_| {
            requests += 1;
            if requests % 2 == 1 || down.load(SeqCst) { 503 } else { 200 }
        });
        let server = server.await.unwrap();
        let clock = Arc::new(ManualClock::default());
        let client = client(clock.clone());
        let get = async || client.execute(async || http::get(server, "/").await).await;

        for _ in 0..3 {
            let outcome = get().await;
            assert_eq!((outcome.result.is_ok(), outcome.attempts), (true, 2));
        }
        is_down.store(true, SeqCst);
        for attempts in [3, 0, 0] {
            let outcome = get().await;
            assert!(matches!(outcome.result, Err(GuardedError::Open(_))));
            assert_eq!(outcome.attempts, attempts);
        }
        is_down.store(false, SeqCst);
        clock.advance(Duration::from_secs(1));
        assert!(get().await.result.is_ok());
    }
}
