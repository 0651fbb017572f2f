// Clients that ask for too much, or for what they may not have.

mod exposure;
mod flood;
mod injection;
mod limits;
mod secrets;
mod wiretap;

use crate::harness::binary::{Binary, http};
use duramen::testing::PATIENCE;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

/// A node with these lines of settings.
pub fn start(directory: &Path, toml: &str) -> Binary {
    let file = directory.join("node.toml");
    std::fs::write(&file, toml).unwrap();
    Binary::start_with(&directory.join("data"), &["--config", file.to_str().unwrap()])
}

/// The sum over all series of a metric that have these labels, as `name{label="value",other="value"`.
pub fn metric(node: &Binary, wanted: &str) -> f64 {
    let (status, text) = http(&node.http, "GET", "/metrics", "");
    assert_eq!(status, 200);
    let (name, labels) = wanted.split_once('{').unwrap_or((wanted, ""));
    let is_it = |line: &&str| {
        let rest = line.strip_prefix(name).filter(|rest| rest.starts_with(['{', ' ']));
        rest.is_some_and(|rest| labels.trim_end_matches('}').split(',').all(|l| rest.contains(l)))
    };
    let values = text.lines().filter(is_it).map(|line| line.rsplit_once(' ').unwrap().1);
    values.map(|value| value.parse::<f64>().unwrap()).fold(0.0, |sum, value| sum + value)
}

/// The memory that a process uses (unit: bytes).
pub fn resident(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
}

/// The most that these clients put into one HTTP/2 frame.
const FRAME_BYTES_MAX: usize = 16 << 10;

/// The HTTP/2 frames that set how much may be sent.
const SETTINGS: u8 = 4;
const WINDOW_UPDATE: u8 = 8;
/// The setting for the window of a new stream.
const STREAM_WINDOW: u16 = 4;
/// The initial size of every window.
const WINDOW: usize = 65_535;

/// An HTTP/2 connection that reads only how much it may send, and no responses.
pub struct Unread {
    stream: TcpStream,
    /// The windows of the whole connection, of each open stream, and of a new one.
    of_all: usize,
    of_each: BTreeMap<u32, usize>,
    of_new: usize,
}

impl Unread {
    pub fn connect(address: &str) -> Self {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let of_each = BTreeMap::new();
        let mut client = Self { stream, of_all: WINDOW, of_each, of_new: WINDOW };
        client.frame(SETTINGS, 0, 0, &[]);
        // A node first announces its own windows.
        while client.of_all == WINDOW || client.of_new == WINDOW {
            client.hear();
        }
        client.frame(SETTINGS, 1, 0, &[]);
        client
    }

    /// Reads a frame, and updates the windows.
    fn hear(&mut self) {
        let mut head = [0; 9];
        self.stream.read_exact(&mut head).unwrap();
        let [a, b, c, kind, _, stream @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        self.stream.read_exact(&mut payload).unwrap();
        let number = |bytes: &[u8]| u32::from_be_bytes(bytes.try_into().unwrap());
        match (kind, u32::from_be_bytes(stream)) {
            (SETTINGS, _) => {
                for setting in payload.chunks(6) {
                    if setting[..2] == STREAM_WINDOW.to_be_bytes() {
                        self.of_new = number(&setting[2..]) as usize;
                    }
                }
            }
            (WINDOW_UPDATE, 0) => self.of_all += number(&payload) as usize,
            (WINDOW_UPDATE, stream) => {
                *self.of_each.entry(stream).or_insert(self.of_new) += number(&payload) as usize;
            }
            _ => {}
        }
    }

    fn frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let mut frame = head(kind, flags, stream, payload.len() as u32);
        frame.extend(payload);
        self.stream.write_all(&frame).unwrap();
    }

    /// Whether the windows have room for this many bytes of a stream.
    fn has_room(&mut self, stream: u32, bytes: usize) -> bool {
        self.of_all.min(*self.of_each.entry(stream).or_insert(self.of_new)) >= bytes
    }

    /// Begins a call.
    pub fn begin(&mut self, stream: u32, path: &str) {
        let fields = [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", path),
            (":authority", "node"),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
        ];
        let mut block = Vec::new();
        for (name, value) in fields {
            // A literal that is not indexed, without Huffman coding.
            block.extend([0, name.len() as u8]);
            block.extend(name.bytes());
            block.push(value.len() as u8);
            block.extend(value.bytes());
        }
        self.frame(1, 4, stream, &block);
    }

    /// Sends a frame of this length without its last bytes, as far as the node accepts it.
    pub fn unfinished(&mut self, stream: u32, length: u32) {
        let mut frame = head(0, 0, stream, length);
        frame.resize(length as usize, b'x');
        self.stream.set_write_timeout(Some(PATIENCE)).unwrap();
        // If the length is not allowed, the node may close the connection.
        let _ = self.stream.write_all(&frame);
    }

    /// Sends bytes of a call in as many frames as they need, when the windows have room. With `is_end` the call ends.
    pub fn data(&mut self, stream: u32, bytes: &[u8], is_end: bool) {
        let before_last = bytes.len().saturating_sub(1) / FRAME_BYTES_MAX * FRAME_BYTES_MAX;
        let (before, last) = bytes.split_at(before_last);
        for part in before.chunks(FRAME_BYTES_MAX) {
            self.part(stream, part, 0);
        }
        self.part(stream, last, u8::from(is_end));
    }

    fn part(&mut self, stream: u32, bytes: &[u8], flags: u8) {
        while !self.has_room(stream, bytes.len()) {
            self.hear();
        }
        self.of_all -= bytes.len();
        *self.of_each.get_mut(&stream).unwrap() -= bytes.len();
        self.frame(0, flags, stream, bytes);
    }
}

/// The header of an HTTP/2 frame.
fn head(kind: u8, flags: u8, stream: u32, length: u32) -> Vec<u8> {
    let mut head = length.to_be_bytes()[1..].to_vec();
    head.extend([kind, flags]);
    head.extend(stream.to_be_bytes());
    head
}

/// A message as gRPC frames it.
pub fn framed(message: &impl prost::Message) -> Vec<u8> {
    let message = message.encode_to_vec();
    let mut bytes = vec![0];
    bytes.extend((message.len() as u32).to_be_bytes());
    bytes.extend(message);
    bytes
}
