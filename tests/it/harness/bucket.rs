//! A bucket on loopback, which misbehaves as a test says. It checks no signature.

use bytes::Bytes;
use duramen_model::Timestamp;
use duramen_store::{Location, Patience, Store, StoreOptions};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

/// How long [`Bucket::store_for_silences`] waits for an answer. A silence lasts longer, and then ends the connection.
const SILENCE: Duration = Duration::from_millis(300);

pub struct Request {
    pub method: String,
    /// For a listing, its prefix.
    pub key: String,
    pub is_listing: bool,
    pub has_checksum: bool,
    query: BTreeMap<String, String>,
    range: Option<(usize, usize)>,
    body: Bytes,
}

pub enum Fault {
    /// An error with this status and code.
    Reject(u16, &'static str),
    Silence,
    /// The request has its effect.
    LostAnswer,
    /// A proxy's page with status 200.
    Page,
    /// A listing lacks the keys for which this is true.
    Hide(Box<dyn Fn(&str) -> bool>),
}

type Rule = Box<dyn FnMut(&Request) -> Option<Fault> + Send>;

#[derive(Default)]
struct State {
    /// With the time of writing.
    objects: BTreeMap<String, (Bytes, i64)>,
    rule: Option<Rule>,
    listed: usize,
}

#[derive(Clone)]
pub struct Bucket {
    pub endpoint: String,
    state: Arc<Mutex<State>>,
}

impl Bucket {
    pub fn start() -> Self {
        Self::start_with(None)
    }

    pub fn start_with(tls: Option<Arc<rustls::ServerConfig>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let endpoint = format!("{scheme}://{}", listener.local_addr().unwrap());
        let bucket = Self { endpoint, state: Arc::default() };
        let server = bucket.clone();
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let server = server.clone();
                let tls = tls.clone();
                std::thread::spawn(move || match tls {
                    Some(tls) => {
                        let connection = rustls::ServerConnection::new(tls).unwrap();
                        server.serve(rustls::StreamOwned::new(connection, socket))
                    }
                    None => server.serve(socket),
                });
            }
        });
        bucket
    }

    /// From now on `rule` says what goes wrong with each request.
    pub fn disturb(&self, rule: impl FnMut(&Request) -> Option<Fault> + Send + 'static) {
        self.state.lock().unwrap().rule = Some(Box::new(rule));
    }

    pub fn calm(&self) {
        self.disturb(|_| None);
    }

    /// A client for a prefix, which retries requests as a command does.
    pub fn store(&self, prefix: &str) -> Store {
        self.store_with_timeout(prefix, super::PATIENCE)
    }

    /// Like [`Bucket::store`], but times out during a [`Fault::Silence`]. A busy machine can cause that timeout too, so
    /// a test with this client must not count requests.
    pub fn store_for_silences(&self, prefix: &str) -> Store {
        self.store_with_timeout(prefix, SILENCE)
    }

    fn store_with_timeout(&self, prefix: &str, idle_timeout: Duration) -> Store {
        let options = StoreOptions {
            endpoint: Some(self.endpoint.as_str().into()),
            access_key_id: Some("id".into()),
            secret_access_key: Some("key".into()),
            ..StoreOptions::default()
        };
        let store = Store::open(&Location::parse(&format!("s3://b/{prefix}")).unwrap(), &options);
        store.unwrap().with_patience(Patience::default().with_times(super::PATIENCE, idle_timeout))
    }

    /// The keys that begin so.
    pub fn keys(&self, prefix: &str) -> Vec<String> {
        let state = self.state.lock().unwrap();
        state.objects.keys().filter(|key| key.starts_with(prefix)).cloned().collect()
    }

    /// Adds an object under any key, behind the back of clients.
    pub fn insert(&self, key: &str, bytes: Bytes) {
        let now_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
        self.state.lock().unwrap().objects.insert(key.into(), (bytes, now_ms));
    }

    pub fn remove(&self, key: &str) {
        self.state.lock().unwrap().objects.remove(key);
    }

    /// How many keys all listings so far have shown.
    pub fn listed(&self) -> usize {
        self.state.lock().unwrap().listed
    }

    fn serve(&self, socket: impl Read + Write) -> Option<()> {
        let mut socket = BufReader::new(socket);
        loop {
            let request = read(&mut socket)?;
            let fault = self.state.lock().unwrap().rule.as_mut().and_then(|rule| rule(&request));
            let (status, headers, body) = match fault {
                Some(Fault::Reject(status, code)) => error(status, code),
                Some(Fault::Page) => (200, String::new(), "<html><p>Sign in</p></html>".into()),
                Some(Fault::Hide(is_hidden)) => self.answer(&request, &*is_hidden),
                Some(fault) => {
                    if matches!(fault, Fault::LostAnswer) {
                        self.answer(&request, &|_| false);
                    }
                    std::thread::sleep(2 * SILENCE);
                    return None;
                }
                None => self.answer(&request, &|_| false),
            };
            let length = body.len();
            let head = format!(
                "HTTP/1.1 {status} X\r\netag: 1\r\n{headers}content-length: {length}\r\n\r\n"
            );
            socket.get_mut().write_all(&[head.as_bytes(), &body].concat()).ok()?;
            socket.get_mut().flush().ok()?;
        }
    }

    fn answer(&self, request: &Request, is_hidden: &dyn Fn(&str) -> bool) -> (u16, String, Bytes) {
        let object = self.state.lock().unwrap().objects.get(&request.key).map(|it| it.0.clone());
        match (request.method.as_str(), object, request.range) {
            _ if request.is_listing => (200, String::new(), self.page(request, is_hidden).into()),
            ("PUT", ..) => {
                self.insert(&request.key, request.body.clone());
                (200, String::new(), Bytes::new())
            }
            ("DELETE", ..) => {
                self.remove(&request.key);
                (204, "x-amz-delete-marker: true\r\n".into(), Bytes::new())
            }
            (_, None, _) => error(404, "NoSuchKey"),
            (_, Some(object), None) => (200, String::new(), object),
            (_, Some(object), Some((first, _))) if first >= object.len() => {
                error(416, "InvalidRange")
            }
            (_, Some(object), Some((first, last))) => {
                let last = last.min(object.len() - 1);
                let range = format!("content-range: bytes {first}-{last}/{}\r\n", object.len());
                (206, range, object.slice(first..=last))
            }
        }
    }

    fn page(&self, request: &Request, is_hidden: &dyn Fn(&str) -> bool) -> String {
        const PAGE_KEYS: usize = 10;
        let after = request.query.get("continuation-token").or(request.query.get("start-after"));
        let mut state = self.state.lock().unwrap();
        let shown = state.objects.iter().filter(|(key, _)| {
            key.starts_with(&request.key) && Some(*key) > after && !is_hidden(key)
        });
        let shown: Vec<_> = shown.take(PAGE_KEYS).collect();
        let mut page = String::new();
        for (key, (bytes, at_ms)) in &shown {
            let size = bytes.len();
            let at = Timestamp(*at_ms).rfc3339();
            page += &format!(
                "<Contents><Key>{key}</Key><LastModified>{at}</LastModified><Size>{size}</Size></Contents>"
            );
        }
        if let Some((last, _)) = shown.get(PAGE_KEYS - 1) {
            page += &format!(
                "<IsTruncated>true</IsTruncated><NextContinuationToken>{last}</NextContinuationToken>"
            );
        }
        let count = shown.len();
        state.listed += count;
        format!("<ListBucketResult>{page}</ListBucketResult>")
    }
}

fn error(status: u16, code: &str) -> (u16, String, Bytes) {
    (status, String::new(), format!("<Error><Code>{code}</Code></Error>").into())
}

fn read(socket: &mut impl BufRead) -> Option<Request> {
    let mut head = String::new();
    while socket.read_line(&mut head).ok()? > 2 {}
    let header = |name: &str| head.lines().find_map(|line| line.strip_prefix(name));
    let mut body = vec![0; header("content-length: ").map_or(0, |it| it.parse().unwrap())];
    socket.read_exact(&mut body).ok()?;
    let mut words = head.split(' ');
    let method = words.next()?.to_owned();
    let target = words.next()?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    let query: BTreeMap<_, _> = pairs.map(|(name, it)| (name.to_owned(), decoded(it))).collect();
    let range = header("range: bytes=").and_then(|range| range.split_once('-'));
    Some(Request {
        method,
        key: query.get("prefix").cloned().unwrap_or_else(|| decoded(path.get(3..).unwrap_or(""))),
        is_listing: query.contains_key("list-type"),
        has_checksum: header("x-amz-checksum-").is_some(),
        query,
        range: range.map(|(first, last)| (first.parse().unwrap(), last.parse().unwrap())),
        body: body.into(),
    })
}

/// For keys in ASCII.
fn decoded(text: &str) -> String {
    let mut pieces = text.split('%');
    let first = pieces.next().unwrap().to_owned();
    pieces.fold(first, |plain, piece| {
        format!("{plain}{}{}", u8::from_str_radix(&piece[..2], 16).unwrap() as char, &piece[2..])
    })
}
