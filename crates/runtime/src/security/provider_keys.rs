//! Fetches the keys of the identity provider at `access.oidc_issuer`, and follows their rotation. A copy in the data
//! directory lets a node that starts during an outage of the provider accept its tokens.

use crate::tree::task;
use duramen_http_client::{Body, HttpTransportError, SingleHostHttpClient};
use duramen_metadata::access::{Gate, IdentityProvider, TokenKeys};
use duramen_model::{Clock, Timestamp, with_causes};
use duramen_net::authenticator::ProviderKeys;
use duramen_ops::data_dir::write_atomically;
use duramen_ops::settings::AccessSettings;
use duramen_supervision::Supervisor;
use http::header::{ACCEPT, USER_AGENT};
use http::{Request, StatusCode, Uri};
use http_body_util::{BodyExt, Limited};
use serde::{Deserialize, Serialize};
use slog::{Logger, info, warn};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The time between fetches. A key that the provider has withdrawn is trusted for this long at most.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// The time after which a failed fetch is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The minimum time between two fetches that tokens have caused, so that clients cannot flood the provider.
const ON_DEMAND_INTERVAL: Duration = Duration::from_secs(10);
/// The time limit for the discovery document and the key set together.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 256 << 10;
const SAVED_KEYS_FILE: &str = "oidc-keys.json";

/// Keeps a node's [`ProviderKeys`] current.
#[derive(Debug, Clone)]
pub(super) struct ProviderKeyFetcher {
    pub keys: Arc<ProviderKeys>,
    ca_file: Option<PathBuf>,
    directory: PathBuf,
    gate: Gate,
    clock: Arc<dyn Clock>,
    logger: Logger,
}

/// The content of [`SAVED_KEYS_FILE`].
#[derive(Default, Serialize, Deserialize)]
struct SavedKeys {
    issuer: String,
    fetched_at_ms: i64,
    /// The key set as the provider sent it.
    key_set: String,
}

impl ProviderKeyFetcher {
    /// Loads the saved keys, without contacting the provider. Returns `None` if no provider is configured. Blocks
    /// briefly on disk I/O.
    pub fn open(
        settings: &AccessSettings,
        directory: &Path,
        gate: &Gate,
        clock: &Arc<dyn Clock>,
        logger: &Logger,
    ) -> Option<Self> {
        let issuer = settings.oidc_issuer.as_ref()?;
        let mut required_claims = super::required_claims(settings, issuer.as_str());
        required_claims.audience_claim.clone_from(&settings.oidc_audience_claim);
        let provider =
            IdentityProvider { required_claims, name_claim: settings.oidc_name_claim.clone() };
        let fetcher = Self {
            keys: Arc::new(ProviderKeys::new(provider, clock.wall())),
            ca_file: settings.oidc_ca_file.clone(),
            directory: directory.to_owned(),
            gate: gate.clone(),
            clock: Arc::clone(clock),
            logger: logger.clone(),
        };
        if let Err(error) = fetcher.load_saved_keys() {
            warn!(logger, "the saved keys of the identity provider cannot be used";
                "file" => SAVED_KEYS_FILE, "error" => error);
        }
        Some(fetcher)
    }

    /// Spawns the fetching task as a child of `root`. It is not vital, because the last keys keep working without it.
    pub fn spawn(self, root: &Supervisor) {
        task::spawn(root, "provider-keys", move || self.clone().run());
    }

    fn load_saved_keys(&self) -> Result<(), String> {
        let file = self.directory.join(SAVED_KEYS_FILE);
        if !file.exists() {
            return Ok(());
        }
        let saved: SavedKeys =
            serde_json::from_str(&super::read(&file)?).map_err(|error| error.to_string())?;
        let provider = self.keys.provider();
        if saved.issuer == provider.issuer() {
            let keys = provider.read_keys(&saved.key_set).map_err(|error| error.to_string())?;
            self.keys.install(keys, Timestamp(saved.fetched_at_ms));
        }
        Ok(())
    }

    async fn run(self) {
        // Saving runs beside fetching, so that a stalled disk cannot keep a withdrawn key in force.
        let (sender, receiver) = watch::channel(SavedKeys::default());
        tokio::join!(self.keep_fetching(sender), self.keep_saving(receiver));
    }

    async fn keep_fetching(&self, latest: watch::Sender<SavedKeys>) {
        let mut on_demand_from = Instant::now();
        let mut next_warning = Instant::now();
        loop {
            let pause = match self.refresh(&latest).await {
                Ok(()) => REFRESH_INTERVAL,
                Err(error) => {
                    if Instant::now() >= next_warning {
                        next_warning = Instant::now() + REFRESH_INTERVAL;
                        warn!(self.logger, "cannot fetch the keys of the identity provider; any \
                            earlier keys stay in force"; "error" => &error);
                    }
                    self.keys.record_failure(error);
                    RETRY_INTERVAL
                }
            };
            tokio::select! {
                () = sleep(pause) => {}
                () = self.until_requested(on_demand_from) => {
                    on_demand_from = Instant::now() + ON_DEMAND_INTERVAL;
                }
            }
        }
    }

    async fn until_requested(&self, earliest: Instant) {
        sleep_until(earliest).await;
        self.keys.until_fetch_requested().await;
    }

    async fn refresh(&self, latest: &watch::Sender<SavedKeys>) -> Result<(), String> {
        let issuer = self.keys.provider().issuer().to_owned();
        let step = task::TracedTaskStep::named("FetchProviderKeys");
        self.keys.begin_fetch();
        let result = timeout(FETCH_TIMEOUT, self.fetch())
            .await
            .unwrap_or_else(|_| Err(format!("{issuer} did not respond within {FETCH_TIMEOUT:?}")));
        step.end(result.is_ok());
        let (keys, key_set) = result?;
        let has_changed = latest.borrow().key_set != key_set;
        if has_changed {
            info!(self.logger, "the keys of the identity provider were fetched";
                "keys" => ?keys, "ignored" => keys.left_out().join("; "));
        }
        let now = self.clock.wall();
        self.keys.install(keys, now);
        if has_changed {
            self.gate.wake_watchers();
        }
        latest.send_replace(SavedKeys { issuer, fetched_at_ms: now.0, key_set });
        Ok(())
    }

    /// Returns the provider's keys, and their text.
    async fn fetch(&self) -> Result<(TokenKeys, String), String> {
        let provider = self.keys.provider();
        let url = provider.discovery_url();
        let document = self.download(&url).await.map_err(|error| format!("{url}: {error}"))?;
        let url = provider.keys_url(&document)?;
        let key_set = self.download(&url).await.map_err(|error| format!("{url}: {error}"))?;
        let keys = provider.read_keys(&key_set).map_err(|error| format!("{url}: {error}"))?;
        Ok((keys, key_set))
    }

    /// Downloads a document, without following redirects. The CAs are read each time, because they may be replaced.
    async fn download(&self, url: &str) -> Result<String, String> {
        let request = Request::get(url)
            .header(ACCEPT, "application/json, application/jwk-set+json")
            .header(USER_AGENT, concat!("duramen/", env!("CARGO_PKG_VERSION")))
            .body(Body::default())
            .map_err(|error| error.to_string())?;
        let address = request.uri().clone();
        let ca_file = self.ca_file.clone();
        let client = task::blocking(move || https_client(address, ca_file.as_deref())).await?;
        let response = match client.send_request(request, FETCH_TIMEOUT).await {
            Ok(response) => response,
            Err(HttpTransportError::Unreachable(cause)) => return Err(with_causes(&cause)),
            Err(error) => return Err(with_causes(&error)),
        };
        if response.status() != StatusCode::OK {
            return Err(format!("the response has the status {}", response.status()));
        }
        let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
        let body = body.map_err(|error| format!("cannot read the response: {error}"))?;
        String::from_utf8(body.to_bytes().to_vec()).map_err(|error| error.to_string())
    }

    async fn keep_saving(&self, mut latest: watch::Receiver<SavedKeys>) {
        while latest.changed().await.is_ok() {
            let bytes = serde_json::to_vec(&*latest.borrow_and_update())
                .expect("strings and a number can be serialized");
            let directory = self.directory.clone();
            let save = move || write_atomically(&directory, SAVED_KEYS_FILE, &bytes);
            if let Err(error) = task::blocking(save).await {
                warn!(self.logger, "cannot save the keys of the identity provider for the next start";
                    "file" => SAVED_KEYS_FILE, "error" => %error);
            }
        }
    }
}

/// Returns why the provider's CAs cannot be loaded, if a provider is configured. Blocks briefly on disk I/O.
pub(super) fn ca_problem(settings: &AccessSettings) -> Option<String> {
    let address = settings.oidc_issuer.as_ref()?.as_str().parse().ok()?;
    https_client(address, settings.oidc_ca_file.as_deref()).err()
}

fn https_client(address: Uri, ca_file: Option<&Path>) -> Result<SingleHostHttpClient, String> {
    SingleHostHttpClient::new(address, ca_file).map_err(|error| match ca_file {
        Some(file) => format!("cannot read the CAs in {}: {error}", file.display()),
        None => format!("cannot load this machine's CAs: {error}; set access.oidc_ca_file"),
    })
}
