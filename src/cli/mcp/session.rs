//! JSON-RPC on standard input and output, a message on each line.
//!
//! The service of `rmcp` would add 2.7 MiB to the program, so only a few of its types are used.

use super::server::Server;
use rmcp::ErrorData;
use serde_json::{Value, json};
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

/// A longer message ends the session.
const MESSAGE_BYTES_MAX: u64 = 16 << 20;
/// With so many unanswered requests, no more are read.
const REQUESTS_MAX: usize = 256;

/// Serves until the input has ended and its requests are answered.
#[allow(clippy::disallowed_methods, reason = "ends with the session")]
pub async fn serve(server: Server) -> io::Result<()> {
    let server = Arc::new(server);
    // A task of its own, because a read that `select!` drops would lose a part of its line.
    let (sender, mut lines) = mpsc::channel(1);
    let reader = tokio::spawn(read(sender));
    let mut answers = JoinSet::new();
    let mut running: Vec<(Value, AbortHandle)> = Vec::new();
    let mut output = tokio::io::stdout();
    loop {
        let answer = tokio::select! {
            Some(line) = lines.recv(), if answers.len() < REQUESTS_MAX => match parse(&line) {
                Message::Request { id, method, params } => {
                    let (server, answered) = (Arc::clone(&server), id.clone());
                    let answer = async move { reply(answered, server.answer(&method, params).await) };
                    running.retain(|(_, task)| !task.is_finished());
                    running.push((id, answers.spawn(answer)));
                    continue;
                }
                Message::Cancel(id) => {
                    running.iter().filter(|(of, _)| *of == id).for_each(|(_, task)| task.abort());
                    continue;
                }
                Message::Other => continue,
                Message::Invalid(id, error) => reply(id, Err(error)),
            },
            Some(ended) = answers.join_next() => match ended {
                Ok(answer) => answer,
                Err(error) if error.is_cancelled() => continue,
                Err(error) => return Err(io::Error::other(error)),
            },
            else => return reader.await?,
        };
        output.write_all(format!("{answer}\n").as_bytes()).await?;
        output.flush().await?;
    }
}

async fn read(lines: mpsc::Sender<Vec<u8>>) -> io::Result<()> {
    let mut input = BufReader::new(tokio::io::stdin());
    loop {
        let mut line = Vec::new();
        let bytes = (&mut input).take(MESSAGE_BYTES_MAX).read_until(b'\n', &mut line).await?;
        if bytes as u64 == MESSAGE_BYTES_MAX {
            let error = format!("a message has more than {} MiB", MESSAGE_BYTES_MAX >> 20);
            return Err(io::Error::other(error));
        }
        if bytes == 0 || !line.trim_ascii().is_empty() && lines.send(line).await.is_err() {
            return Ok(());
        }
    }
}

enum Message {
    Request {
        id: Value,
        method: String,
        params: Value,
    },
    Cancel(Value),
    /// A notification, which needs no answer.
    Other,
    Invalid(Value, ErrorData),
}

fn parse(line: &[u8]) -> Message {
    let invalid = |id| {
        let error = "expected one request of JSON-RPC 2.0 on a line";
        Message::Invalid(id, ErrorData::invalid_request(error, None))
    };
    let mut message = match serde_json::from_slice(line) {
        Ok(message @ Value::Object(_)) => message,
        Ok(_) => return invalid(Value::Null),
        Err(error) => {
            return Message::Invalid(Value::Null, ErrorData::parse_error(error.to_string(), None));
        }
    };
    match (message["id"].take(), message["method"].take(), message["params"].take()) {
        (Value::Null, Value::String(method), params) if method == "notifications/cancelled" => {
            Message::Cancel(params["requestId"].clone())
        }
        (Value::Null, Value::String(_), _) => Message::Other,
        (id, Value::String(method), params) => Message::Request { id, method, params },
        (id, ..) => invalid(id),
    }
}

fn reply(id: Value, answer: Result<Value, ErrorData>) -> Value {
    match answer {
        Ok(result) => json!({"jsonrpc": "2.0", "id": id, "result": result}),
        Err(error) => json!({"jsonrpc": "2.0", "id": id, "error": error}),
    }
}
