//! Configures TLS and SASL for the connections to Kafka, from the client properties that Kafka's tools use.

use super::encrypted_key;
use super::properties::{self, Properties, jaas_options};
use super::{KafkaError, KafkaFault};
use duramen_http_client::CaFileServerCertVerifier;
use duramen_metadata::access::scram::Scram;
use duramen_model::decode_text;
use duramen_store::outdated_certificate;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, InconsistentKeys, RootCertStore};
use std::fmt;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

/// The maximum size of a properties or certificate file.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The magic numbers of JKS and JCEKS files. OpenSSL can read neither format.
const JAVA_STORE_MAGICS: [[u8; 4]; 2] = [[0xfe, 0xed, 0xfe, 0xed], [0xce; 4]];

/// The TLS and SASL settings for connections to Kafka. The default uses neither.
#[derive(Clone, Default)]
pub struct KafkaSecurityConfig {
    pub(super) tls: Option<Arc<ClientConfig>>,
    pub(super) login: Option<SaslCredentials>,
}

#[derive(Clone)]
pub(super) struct SaslCredentials {
    /// The SCRAM mechanism, or `None` for `PLAIN`.
    pub scram: Option<Scram>,
    pub name: String,
    pub password: String,
}

impl fmt::Debug for KafkaSecurityConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "KafkaSecurityConfig(TLS: {}, SASL: {})",
            self.tls.is_some(),
            self.login.is_some()
        )
    }
}

impl KafkaSecurityConfig {
    /// Reads the security settings from a properties file and the files that it refers to. Also returns the names of
    /// the properties that were ignored. This function blocks.
    ///
    /// # Errors
    /// A file cannot be read, or its settings cannot be used.
    pub fn read(file: &Path) -> Result<(Self, Vec<String>), KafkaError> {
        let read = read(file).and_then(|bytes| {
            let properties = properties::parse(&bytes).and_then(Self::of);
            properties.map_err(|reason| format!("{}: {reason}", file.display()))
        });
        read.map_err(|reason| KafkaFault::Misconfigured.with_reason(reason))
    }

    pub(super) fn of(mut properties: Properties) -> Result<(Self, Vec<String>), String> {
        let protocol = properties.remove("security.protocol").unwrap_or_default();
        let (has_tls, has_login) = match &*protocol.to_uppercase() {
            "" | "PLAINTEXT" => (false, false),
            "SSL" => (true, false),
            "SASL_PLAINTEXT" => (false, true),
            "SASL_SSL" => (true, true),
            _ => {
                return Err(
                    "security.protocol is PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL".into()
                );
            }
        };
        let tls = has_tls.then(|| tls(&mut properties)).transpose()?.map(Arc::new);
        let login = has_login.then(|| login(&mut properties)).transpose()?;
        // Show only keys that look like property names. Anything else may be the continuation of a line with a
        // password.
        let is_key = |key: &String| {
            key.contains('.') && key.bytes().all(|it| it.is_ascii_lowercase() || it == b'.')
        };
        let shown =
            |key: String| if is_key(&key) { key } else { "a line that is not a property".into() };
        Ok((Self { tls, login }, properties.into_keys().map(shown).collect()))
    }
}

#[allow(clippy::disallowed_methods, reason = "files that a person names")]
fn read(file: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    match std::fs::File::open(file)
        .and_then(|it| it.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
    {
        Ok(length) if length as u64 <= FILE_BYTES_MAX => Ok(bytes),
        Ok(_) => Err(format!("{} has more than {FILE_BYTES_MAX} bytes", file.display())),
        Err(error) => Err(format!("{} cannot be read: {error}", file.display())),
    }
}

fn login(properties: &mut Properties) -> Result<SaslCredentials, String> {
    // Also accept `sasl.mechanisms`, which is librdkafka's name for this property.
    let mechanism =
        properties.remove("sasl.mechanism").or_else(|| properties.remove("sasl.mechanisms"));
    let mechanism = mechanism.unwrap_or_default().to_uppercase();
    let scram = Scram::ALL.into_iter().find(|scram| scram.name() == mechanism);
    if scram.is_none() && mechanism != "PLAIN" {
        return Err("sasl.mechanism must be PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512; Kerberos and OAuth are not supported".into());
    }
    let entry = properties.remove("sasl.jaas.config");
    let mut options = entry.as_deref().and_then(jaas_options).unwrap_or_default();
    if options.get("tokenauth").is_some_and(|it| it.eq_ignore_ascii_case("true")) {
        return Err("delegation tokens are not supported: give a user's name and password".into());
    }
    // Fall back to librdkafka's `sasl.username` and `sasl.password`.
    let mut take =
        |name: &str| options.remove(name).or_else(|| properties.remove(&format!("sasl.{name}")));
    match (take("username"), take("password")) {
        (Some(name), Some(password)) => Ok(SaslCredentials { scram, name, password }),
        _ => Err(r#"sasl.jaas.config must have the form MODULE required username="NAME" password="PASSWORD";"#.into()),
    }
}

/// Returns the PEM of a trust store or key store, from the file named by `STORE.location` or else from the properties
/// listed in `inline`.
fn pem(
    properties: &mut Properties,
    store: &str,
    inline: &[&str],
) -> Result<Option<Vec<u8>>, String> {
    properties.remove(&format!("{store}.type"));
    let texts: Vec<_> = inline.iter().filter_map(|key| properties.remove(*key)).collect();
    let Some(file) = properties.remove(&format!("{store}.location")) else {
        // A value that is continued over several lines has lost its line breaks, so restore those that PEM needs.
        let blocks =
            texts.concat().replace("-----BEGIN", "\n-----BEGIN").replace("-----END", "\n-----END");
        let blocks = blocks
            .replace("CERTIFICATE-----", "CERTIFICATE-----\n")
            .replace("KEY-----", "KEY-----\n");
        return Ok((!texts.is_empty()).then(|| blocks.into_bytes()));
    };
    let bytes = read(Path::new(&file))?;
    // Java's key stores are binary, and get the advice below.
    if let Ok(text) = decode_text(&bytes)
        && text.contains("-----BEGIN")
    {
        return Ok(Some(text.into_owned().into_bytes()));
    }
    let how = match store {
        "ssl.truststore" => "keytool -list -rfc -keystore FILE > ca.pem",
        _ if JAVA_STORE_MAGICS.iter().any(|magic| bytes.starts_with(magic)) => {
            "keytool -importkeystore -srckeystore FILE -destkeystore client.p12 -deststoretype \
             PKCS12 && openssl pkcs12 -nodes -in client.p12 -out client.pem"
        }
        _ => "openssl pkcs12 -nodes -in FILE -out client.pem",
    };
    Err(format!(
        "{file} is not PEM in UTF-8, and JKS and PKCS #12 are not read: convert it with `{how}`, and name that in {store}.location"
    ))
}

fn certificates(pem: &[u8], of: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    CertificateDer::pem_slice_iter(pem)
        .collect::<Result<_, _>>()
        .map_err(|_| format!("the PEM of the {of} cannot be read"))
}

fn tls(properties: &mut Properties) -> Result<ClientConfig, String> {
    let authorities = match pem(properties, "ssl.truststore", &["ssl.truststore.certificates"])? {
        Some(pem) => certificates(&pem, "trust store")?,
        None => {
            let mut all = rustls_native_certs::load_native_certs().certs;
            all.retain(|one| RootCertStore::empty().add(one.clone()).is_ok());
            all
        }
    };
    let mut trusted = CaFileServerCertVerifier::new(authorities).map_err(|reason| {
        format!("the trust store cannot be used, so name one in ssl.truststore.location: {reason}")
    })?;
    trusted.checks_name =
        properties.remove("ssl.endpoint.identification.algorithm").is_none_or(|it| !it.is_empty());
    let config =
        ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
    let config = config.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    let config = config.dangerous().with_custom_certificate_verifier(Arc::new(trusted));
    let inline = ["ssl.keystore.key", "ssl.keystore.certificate.chain"];
    let Some(own) = pem(properties, "ssl.keystore", &inline)? else {
        return Ok(config.with_no_client_auth());
    };
    let identity = SingleCertAndKey::from(client_identity(&own, properties)?);
    Ok(config.with_client_cert_resolver(Arc::new(identity)))
}

/// Reads the certificate chain and the private key from the key store's PEM.
fn client_identity(pem: &[u8], properties: &mut Properties) -> Result<CertifiedKey, String> {
    let password = properties.get("ssl.key.password").map(String::as_str);
    let key = match encrypted_key::decrypt(pem, password)? {
        Some(key) => {
            properties.remove("ssl.key.password");
            PrivateKeyDer::from(key)
        }
        None => PrivateKeyDer::from_pem_slice(pem).map_err(|_| {
            "the key store has no key, or one in OpenSSL's old encrypted format: `openssl pkcs8 \
             -topk8` converts that"
        })?,
    };
    let unusable = |error: rustls::Error| format!("the key store cannot be used: {error}");
    let key = rustls::crypto::ring::sign::any_supported_type(&key).map_err(unusable)?;
    let identity = CertifiedKey::new(certificates(pem, "key store")?, key);
    match identity.keys_match() {
        Ok(()) | Err(rustls::Error::InconsistentKeys(InconsistentKeys::Unknown)) => Ok(identity),
        // Accept an X.509 version 1 client certificate. rustls cannot parse it, but only the broker has to verify it.
        Err(rustls::Error::InvalidCertificate(error)) if outdated_certificate(&error).is_some() => {
            Ok(identity)
        }
        Err(error) => Err(unusable(error)),
    }
}
