//! JSON-RPC over standard input and output. Each line holds one message, or a batch of messages as in protocol version
//! 2025-03-26.

use super::error::{INVALID_REQUEST, PARSE_ERROR, RpcError};
use super::server::McpServer;
use serde_json::{Value, json};
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinHandle, JoinSet};

/// The maximum size of a message. A longer message terminates the session.
const MESSAGE_BYTES_MAX: u64 = 16 << 20;
/// The maximum number of pending requests. At this limit, the session pauses reading its input. The same limit applies
/// to the number of messages in a batch.
const REQUESTS_MAX: usize = 256;
/// The first MCP version in which an error response may omit the request id. Sending a null id is not an alternative
/// for older clients, because every MCP version forbids it.
const ERRORS_WITHOUT_ID_SINCE: &str = "2025-11-25";

/// Serves requests until the input is closed and all responses have been sent.
#[allow(clippy::disallowed_methods, reason = "the task exits with the session")]
pub async fn serve(server: McpServer) -> io::Result<()> {
    let mut session =
        McpSession { server: Arc::new(server), running: Vec::new(), needs_ids: false };
    // Reading has its own task, because a read that `select!` cancels would lose part of its line.
    let (sender, mut lines) = mpsc::channel(1);
    let reader = tokio::spawn(read(sender));
    let mut responses = JoinSet::new();
    let mut output = tokio::io::stdout();
    loop {
        session.running.retain(|(_, task)| !task.is_finished());
        let has_room = responses.len().max(session.running.len()) < REQUESTS_MAX;
        tokio::select! {
            Some(line) = lines.recv(), if has_room => {
                let (messages, is_batch) = parse(&line);
                let replies = messages.into_iter().filter_map(|message| session.spawn_handler(message));
                responses.spawn(gather(replies.collect(), is_batch));
            }
            Some(ended) = responses.join_next() => {
                if let Some(response) = ended?? {
                    output.write_all(format!("{response}\n").as_bytes()).await?;
                    output.flush().await?;
                }
            }
            else => return reader.await?,
        }
    }
}

struct McpSession {
    server: Arc<McpServer>,
    /// The requests that can be cancelled, by id.
    running: Vec<(Value, AbortHandle)>,
    /// Whether the client's protocol version requires every error to have an id.
    needs_ids: bool,
}

impl McpSession {
    /// Spawns the task that produces the reply to a message. Returns `None` if the message gets no reply.
    #[allow(clippy::disallowed_methods, reason = "the session awaits the task")]
    fn spawn_handler(&mut self, message: JsonRpcMessage) -> Option<JoinHandle<Value>> {
        match message {
            JsonRpcMessage::Request { id, method, params } => {
                if let ("initialize", Some(version)) =
                    (&*method, params["protocolVersion"].as_str())
                {
                    self.needs_ids = version < ERRORS_WITHOUT_ID_SINCE;
                }
                let server = Arc::clone(&self.server);
                let response_id = Some(id.clone());
                let task = tokio::spawn(async move {
                    reply(response_id, server.handle_request(&method, params).await)
                });
                self.running.push((id, task.abort_handle()));
                Some(task)
            }
            JsonRpcMessage::Cancel(id) => {
                self.running.iter().filter(|(of, _)| *of == id).for_each(|(_, task)| task.abort());
                None
            }
            JsonRpcMessage::Other => None,
            JsonRpcMessage::Invalid(None, error) if self.needs_ids => {
                eprintln!("warning: a message without an id was ignored: {}", error.message);
                None
            }
            JsonRpcMessage::Invalid(id, error) => {
                Some(tokio::spawn(async { reply(id, Err(error)) }))
            }
        }
    }
}

/// Collects the response to one line of input, leaving out cancelled requests.
async fn gather(tasks: Vec<JoinHandle<Value>>, is_batch: bool) -> io::Result<Option<Value>> {
    let mut replies = Vec::new();
    for task in tasks {
        match task.await {
            Ok(reply) => replies.push(reply),
            Err(error) if error.is_cancelled() => {}
            Err(error) => return Err(io::Error::other(error)),
        }
    }
    Ok(if is_batch && !replies.is_empty() { Some(replies.into()) } else { replies.pop() })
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

enum JsonRpcMessage {
    Request {
        id: Value,
        method: String,
        params: Value,
    },
    Cancel(Value),
    /// A notification or a response, which needs no reply.
    Other,
    /// An invalid message, with its id if it has a usable one.
    Invalid(Option<Value>, RpcError),
}

/// Parses a line into its messages, and also returns whether they form a batch.
fn parse(line: &[u8]) -> (Vec<JsonRpcMessage>, bool) {
    match serde_json::from_slice(line) {
        Ok(Value::Array(batch)) if (1..=REQUESTS_MAX).contains(&batch.len()) => {
            (batch.into_iter().map(message).collect(), true)
        }
        Ok(Value::Array(batch)) => {
            // Give the error the id of the batch's first request, so that the client does not keep waiting.
            let error = format!("a batch must have 1 to {REQUESTS_MAX} messages");
            let error = RpcError::new(INVALID_REQUEST, error);
            (vec![JsonRpcMessage::Invalid(batch.iter().find_map(id_of), error)], false)
        }
        Ok(single) => (vec![message(single)], false),
        Err(error) => (
            vec![JsonRpcMessage::Invalid(None, RpcError::new(PARSE_ERROR, error.to_string()))],
            false,
        ),
    }
}

fn id_of(message: &Value) -> Option<Value> {
    message.get("id").filter(|id| id.is_string() || id.is_number()).cloned()
}

fn message(mut sent: Value) -> JsonRpcMessage {
    let params = sent.get_mut("params").map(Value::take).unwrap_or_default();
    let is_response = sent.get("result").or(sent.get("error")).is_some();
    match (id_of(&sent), sent["method"].as_str()) {
        (Some(id), Some(method)) => JsonRpcMessage::Request { id, method: method.into(), params },
        (None, Some("notifications/cancelled")) => {
            JsonRpcMessage::Cancel(params["requestId"].clone())
        }
        (None, Some(_)) if sent["id"].is_null() => JsonRpcMessage::Other,
        (_, None) if is_response => JsonRpcMessage::Other,
        (id, _) => {
            let error = "expected a request of JSON-RPC 2.0, with a method and an id";
            JsonRpcMessage::Invalid(id, RpcError::new(INVALID_REQUEST, error))
        }
    }
}

fn reply(id: Option<Value>, response: Result<Value, RpcError>) -> Value {
    let mut reply = match response {
        Ok(result) => json!({"jsonrpc": "2.0", "result": result}),
        Err(error) => json!({"jsonrpc": "2.0", "error": error}),
    };
    if let Some(id) = id {
        reply["id"] = id;
    }
    reply
}
