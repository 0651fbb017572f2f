//! Stages that work at the same time, linked by short queues: a slow stage slows down those before it.

#![allow(clippy::disallowed_methods, reason = "plain tasks, outside a node")]

use tokio::sync::mpsc;

/// Starts a stage. It ends after its input has, or as soon as nobody reads its output.
fn stage<A: Send + 'static, B: Send + 'static>(
    mut input: mpsc::Receiver<A>,
    work: impl Fn(A) -> Option<B> + Send + 'static,
) -> mpsc::Receiver<B> {
    let (output, next_input) = mpsc::channel(4);
    tokio::spawn(async move {
        loop {
            let item = tokio::select! {
                item = input.recv() => item,
                () = output.closed() => None,
            };
            let Some(item) = item else { break };
            if let Some(result) = work(item)
                && output.send(result).await.is_err()
            {
                break;
            }
        }
    });
    next_input
}

/// Finds the temperatures in lines such as `oslo -3`, and converts them to Fahrenheit.
fn fahrenheit(lines: mpsc::Receiver<&'static str>) -> mpsc::Receiver<String> {
    let parsed = stage(lines, |line| {
        let (city, celsius) = line.split_once(' ')?;
        Some((city, celsius.parse::<f64>().ok()?))
    });
    let converted = stage(parsed, |(city, celsius)| Some((city, celsius * 1.8 + 32.0)));
    stage(converted, |(city, degrees)| Some(format!("{city}: {degrees:.0} °F")))
}

#[tokio::main]
async fn main() {
    let (lines, input) = mpsc::channel(4);
    let mut output = fahrenheit(input);
    tokio::spawn(async move {
        for line in ["oslo -3", "no number", "rome 15", "cairo 25"] {
            if lines.send(line).await.is_err() {
                break;
            }
        }
    });
    while let Some(line) = output.recv().await {
        println!("{line}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn results_keep_their_order_and_end_after_the_input() {
        let (lines, input) = mpsc::channel(4);
        let mut output = fahrenheit(input);
        for line in ["oslo -5", "?", "rome 15"] {
            lines.send(line).await.unwrap();
        }
        drop(lines);
        assert_eq!(output.recv().await.unwrap(), "oslo: 23 °F");
        assert_eq!(output.recv().await.unwrap(), "rome: 59 °F");
        assert_eq!(output.recv().await, None);
    }

    #[tokio::test]
    async fn dropping_the_output_ends_all_stages_even_idle_ones() {
        let (lines, input) = mpsc::channel(4);
        drop(fahrenheit(input));
        lines.closed().await; // the first stage has ended, and it is the last one to do so
    }
}
