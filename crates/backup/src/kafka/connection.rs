//! One connection to a broker, with one request at a time.

use super::error::check;
use super::security::{KafkaSecurityConfig, SaslCredentials};
use super::{KafkaError, KafkaFault};
use bytes::{BufMut, Bytes, BytesMut};
use duramen_guards::tls::{failed_handshake, in_words, is_final};
use duramen_metadata::access::scram::ScramClient;
use duramen_store::outdated_certificate;
use kafka_protocol::messages::{
    ApiVersionsRequest, RequestHeader, ResponseHeader, SaslAuthenticateRequest,
    SaslHandshakeRequest,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use rustls::pki_types::ServerName;
use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// The client id sent to Kafka, which quotas can refer to.
pub(super) const CLIENT_ID: &str = "duramen-backup";
/// The timeout for connecting to a broker and authenticating.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum time for which a broker may send nothing while a response is expected.
const IO_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum response size until authentication has completed. The low limit detects a server that speaks another
/// protocol, whose first bytes look like a huge length prefix.
const HANDSHAKE_BYTES_MAX: usize = 64 << 10;

trait AsyncReadWrite: AsyncRead + AsyncWrite + Unpin {}
impl<S: AsyncRead + AsyncWrite + Unpin> AsyncReadWrite for S {}

pub(super) struct BrokerConnection {
    pub address: String,
    stream: Box<dyn AsyncReadWrite>,
    /// The versions that the broker supports, by API key.
    versions: BTreeMap<i16, RangeInclusive<i16>>,
    correlation_id: i32,
}

/// Converts an I/O error into a `KafkaError`. If the broker closed the connection, the message suggests `hint` as a
/// possible cause.
fn connection_error(address: &str, error: &io::Error, hint: &str) -> KafkaError {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(tls) if is_final(tls) || matches!(tls, rustls::Error::InvalidMessage(_)) => {
            KafkaFault::Misconfigured
                .with_reason(format!("TLS with the broker at {address} failed: {}", in_words(tls)))
        }
        _ => KafkaFault::Unavailable
            .with_reason(format!("the broker at {address} does not respond: {error}{hint}")),
    }
}

impl BrokerConnection {
    pub async fn open(address: &str, security: &KafkaSecurityConfig) -> Result<Self, KafkaError> {
        let opening = async {
            let stream = dial(address, security).await?;
            let mut connection = Self {
                address: address.into(),
                stream,
                versions: BTreeMap::new(),
                correlation_id: 0,
            };
            let api_versions = connection
                .send_request(&ApiVersionsRequest::default(), 0, HANDSHAKE_BYTES_MAX)
                .await;
            let api_versions = api_versions.map_err(|error| match error.fault {
                KafkaFault::TooLarge | KafkaFault::Unsupported => KafkaFault::Misconfigured
                    .with_reason(format!(
                        "{address} does not respond in Kafka's protocol; if it expects TLS, set \
                     security.protocol"
                    )),
                _ => error,
            })?;
            let known = api_versions
                .api_keys
                .iter()
                .map(|it| (it.api_key, it.min_version..=it.max_version));
            connection.versions = known.collect();
            if let Some(login) = &security.login {
                connection.sign_in(login).await?;
            }
            Ok(connection)
        };
        let late = |_| Err(connection_error(address, &io::ErrorKind::TimedOut.into(), ""));
        timeout(CONNECT_TIMEOUT, Box::pin(opening)).await.unwrap_or_else(late)
    }

    /// Returns the newest version of the Kafka API `key` that is within `ours` and that the broker supports.
    pub fn version(&self, key: i16, ours: RangeInclusive<i16>) -> Result<i16, KafkaError> {
        let newest =
            self.versions.get(&key).and_then(|theirs| ours.rev().find(|it| theirs.contains(it)));
        newest.ok_or_else(|| {
            KafkaFault::Unsupported.with_reason(format!(
                "the broker at {} does not support API key {key} in a version that Apache Kafka \
                 1.1 to 4 supports",
                self.address
            ))
        })
    }

    /// Sends a request and returns its response. The connection must not be used after an error.
    pub async fn send_request<R: Request>(
        &mut self,
        request: &R,
        version: i16,
        bytes_max: usize,
    ) -> Result<R::Response, KafkaError> {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_correlation_id(self.correlation_id)
            .with_client_id(Some(StrBytes::from_static_str(CLIENT_ID)));
        let mut frame = BytesMut::zeroed(4);
        let encoded = header.encode(&mut frame, R::header_version(version));
        let encoded = encoded.and_then(|()| request.encode(&mut frame, version));
        encoded.map_err(|error| {
            KafkaFault::Unsupported.with_reason(format!("a request cannot be encoded: {error}"))
        })?;
        let mut response = self.exchange(frame, bytes_max).await?;
        let header = ResponseHeader::decode(&mut response, R::Response::header_version(version));
        let is_ours = header.is_ok_and(|header| header.correlation_id == self.correlation_id);
        is_ours.then(|| R::Response::decode(&mut response, version).ok()).flatten().ok_or_else(
            || {
                KafkaFault::Unsupported.with_reason(format!(
                    "a response from the broker at {} cannot be read",
                    self.address
                ))
            },
        )
    }

    async fn exchange(
        &mut self,
        mut frame: BytesMut,
        bytes_max: usize,
    ) -> Result<Bytes, KafkaError> {
        let length = (frame.len() as u32 - 4).to_be_bytes();
        frame[..4].copy_from_slice(&length);
        let Self { address, stream, correlation_id: correlation, .. } = self;
        let hint =
            if *correlation <= 2 { "; does security.protocol match its listener?" } else { "" };
        let sending = async {
            stream.write_all(&frame).await?;
            stream.flush().await?;
            stream.read_u32().await
        };
        let length =
            with_timeout(sending).await.map_err(|error| connection_error(address, &error, hint))?
                as usize;
        if length > bytes_max {
            return Err(KafkaFault::TooLarge.with_reason(format!(
                "a response from the broker at {address} has {length} bytes"
            )));
        }
        let mut response = BytesMut::with_capacity(length).limit(length);
        while response.has_remaining_mut() {
            match with_timeout(stream.read_buf(&mut response)).await {
                Ok(0) => {
                    return Err(connection_error(
                        address,
                        &io::ErrorKind::UnexpectedEof.into(),
                        "",
                    ));
                }
                read => read.map_err(|error| connection_error(address, &error, ""))?,
            };
        }
        Ok(response.into_inner().freeze())
    }

    async fn sign_in(
        &mut self,
        SaslCredentials { scram, name, password }: &SaslCredentials,
    ) -> Result<(), KafkaError> {
        let mechanism = scram.map_or("PLAIN", |scram| scram.name());
        let request =
            SaslHandshakeRequest::default().with_mechanism(StrBytes::from_static_str(mechanism));
        let version = self.version(SaslHandshakeRequest::KEY, 1..=1)?;
        let response = self.send_request(&request, version, HANDSHAKE_BYTES_MAX).await?;
        if response.error_code != 0 {
            let offered: Vec<&str> = response.mechanisms.iter().map(|it| &**it).collect();
            let why = if offered.is_empty() {
                "has no SASL on this listener".into()
            } else {
                format!("offers {}, and not {mechanism}", offered.join(", "))
            };
            let reason = format!("the broker at {} {why}", self.address);
            return Err(KafkaFault::Misconfigured.with_reason(reason));
        }
        let Some(scram) = scram else {
            return self.authenticate(format!("\0{name}\0{password}")).await.map(drop);
        };
        let (client, first) =
            ScramClient::begin(*scram, name, uuid::Uuid::new_v4().simple().to_string());
        let proof = client.prove(password, &self.authenticate(first).await?);
        let (last, expected) =
            proof.map_err(|error| KafkaFault::Unsupported.with_reason(error.to_string()))?;
        if self.authenticate(last).await?.split(',').next() != Some(&expected) {
            return Err(KafkaFault::Denied.with_reason(format!(
                "the broker at {} does not know the password",
                self.address
            )));
        }
        Ok(())
    }

    async fn authenticate(&mut self, message: String) -> Result<String, KafkaError> {
        let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
        let version = self.version(SaslAuthenticateRequest::KEY, 0..=2)?;
        let response = self.send_request(&request, version, HANDSHAKE_BYTES_MAX).await?;
        check(response.error_code, || "signing in".into()).map_err(|error| match error.fault {
            KafkaFault::Denied => KafkaFault::Denied.with_reason(format!(
                "the broker at {} rejects the name or the password",
                self.address
            )),
            _ => error,
        })?;
        Ok(String::from_utf8_lossy(&response.auth_bytes).into_owned())
    }
}

async fn with_timeout<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(IO_TIMEOUT, step).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

async fn dial(
    address: &str,
    security: &KafkaSecurityConfig,
) -> Result<Box<dyn AsyncReadWrite>, KafkaError> {
    let host = address.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    let name = host
        .and_then(|(host, _)| ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).ok());
    let name = name.ok_or_else(|| {
        KafkaFault::Misconfigured.with_reason(format!("{address:?} is not HOST:PORT"))
    })?;
    let stream = TcpStream::connect(address).await.and_then(|it| it.set_nodelay(true).map(|()| it));
    let stream = stream.map_err(|error| connection_error(address, &error, ""))?;
    let Some(config) = security.tls.clone() else { return Ok(Box::new(stream)) };
    match TlsConnector::from(config).connect(name, stream).await {
        Ok(stream) => Ok(Box::new(stream)),
        Err(error) => Err(handshake_error(address, &error)),
    }
}

fn handshake_error(address: &str, error: &io::Error) -> KafkaError {
    let Some(tls) = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) else {
        return connection_error(address, error, "; does its listener speak TLS?");
    };
    if let rustls::Error::InvalidCertificate(invalid) = tls
        && let Some(defect) = outdated_certificate(invalid)
    {
        return KafkaFault::OutdatedCertificate
            .with_reason(format!("the certificate of the broker at {address} {defect}"));
    }
    let reason = format!("TLS with the broker at {address} failed: {}", failed_handshake(error));
    KafkaError { reason, ..connection_error(address, error, "") }
}
