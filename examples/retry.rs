//! Tries again after errors that may pass, with growing pauses, and not at all after others.

mod http;

use duramen::guards::{Marked, Outcome, RetryPolicy, SystemClock, chance_of_machine, retry};
use std::io;
use std::net::SocketAddr;

/// Up to four tries. `http::get` marks its errors as retryable or permanent.
async fn get(server: SocketAddr, path: &str) -> Outcome<String, Marked<io::Error>> {
    let clock = SystemClock::new();
    let mut chance = chance_of_machine();
    let call = async || http::get(server, path).await;
    retry(RetryPolicy::default(), &clock, &mut chance, call).await
}

/// Fails the first two requests for `/busy`, and always those for other pages.
async fn unreliable_server() -> io::Result<SocketAddr> {
    let mut busy = 0;
    let status = move |path: &str| match path {
        "/busy" => {
            busy += 1;
            if busy <= 2 { 503 } else { 200 }
        }
        "/broken" => 500,
        _ => 404,
    };
    http::serve(status).await
}

#[tokio::main]
async fn main() -> io::Result<()> {
    let server = unreliable_server().await?;
    for path in ["/busy", "/missing", "/broken"] {
        let Outcome { result, attempts, elapsed } = get(server, path).await;
        let result = result.unwrap_or_else(|error| error.to_string());
        println!("{path}: {result} ({attempts} attempts, {elapsed:.1?})");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_errors_that_may_pass_are_retried_and_not_for_ever() {
        let server = unreliable_server().await.unwrap();
        for (path, attempts, succeeds) in
            [("/busy", 3, true), ("/missing", 1, false), ("/broken", 4, false)]
        {
            let outcome = get(server, path).await;
            assert_eq!((outcome.attempts, outcome.result.is_ok()), (attempts, succeeds), "{path}");
        }
    }
}
