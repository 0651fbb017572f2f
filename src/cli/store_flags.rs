//! The flags that configure access to a bucket for `backup`, `restore` and `recover`.

use duramen_commands::support::exit::{Failure, FailureClass};
use duramen_commands::support::path;
use duramen_model::escape;
use duramen_store::{Location, Patience, Secret, Store, StoreError, StoreOptions};
use std::io::IsTerminal;
use std::path::PathBuf;

/// Options for accessing a bucket. No flag takes an access key directly, because other users of the machine can read a
/// command line.
#[derive(Debug, Default, clap::Args)]
#[command(about = None, long_about = None)]
pub struct ObjectStoreFlags {
    /// Endpoint for s3:// URLs. Defaults to AWS_ENDPOINT_URL, or else Amazon S3.
    #[arg(long, value_name = "URL", help_heading = HEADING)]
    store_endpoint: Option<String>,
    /// Region of the bucket. Defaults to AWS_REGION, or else us-east-1.
    #[arg(long, value_name = "REGION", help_heading = HEADING)]
    store_region: Option<String>,
    /// CA certificates for verifying the endpoint. Defaults to AWS_CA_BUNDLE, or else the system's CAs.
    #[arg(long, value_name = "FILE", value_parser = path::path(), help_heading = HEADING)]
    store_ca_file: Option<PathBuf>,
    /// Use virtual-hosted-style addressing (bucket in the host name) instead of path-style.
    #[arg(long, help_heading = HEADING)]
    store_virtual_hosted: bool,
    /// File containing the access key ID. Defaults to the value of AWS_ACCESS_KEY_ID.
    #[arg(long, value_name = "FILE", value_parser = path::path(), help_heading = HEADING)]
    store_access_key_id_file: Option<PathBuf>,
    /// File containing the secret access key. Defaults to the value of AWS_SECRET_ACCESS_KEY.
    #[arg(long, value_name = "FILE", value_parser = path::path(), help_heading = HEADING)]
    store_secret_access_key_file: Option<PathBuf>,
    /// If no keys are given, get credentials from the cloud role of this machine or pod.
    #[arg(long, help_heading = HEADING)]
    store_cloud_role: bool,
}

const HEADING: &str = "Object storage";

impl ObjectStoreFlags {
    /// Opens the object store at `url` without sending a request. The URL is parsed here and must not be parsed by
    /// clap, whose error messages would reveal any password in the URL.
    pub fn open(&self, url: &str) -> Result<Store, Failure> {
        let url = path::expand_home(url.as_ref())
            .map_err(|reason| Failure::new(FailureClass::BadInput, reason))?;
        let location = Location::parse(&url.to_string_lossy())
            .map_err(|error| Failure::new(FailureClass::BadInput, error.to_string()))?;
        let given = self.to_options().map_err(misconfigured)?;
        if location.is_directory() && given != StoreOptions::default() {
            let error = format!("{location} is a directory, and the --store flags are for buckets");
            return Err(
                Failure::new(FailureClass::BadInput, error).advice("write s3://BUCKET/PREFIX")
            );
        }
        let store = Store::open(&location, &given.or(StoreOptions::from_environment()));
        Ok(store.map_err(misconfigured)?.with_patience(Patience::long(note)))
    }

    fn to_options(&self) -> Result<StoreOptions, StoreError> {
        let key = |file: &Option<PathBuf>| file.as_deref().map(Secret::from_file).transpose();
        Ok(StoreOptions {
            endpoint: self.store_endpoint.as_deref().map(Secret::from),
            region: self.store_region.clone(),
            virtual_hosted: self.store_virtual_hosted,
            ca_file: self.store_ca_file.clone(),
            access_key_id: key(&self.store_access_key_id_file)?,
            secret_access_key: key(&self.store_secret_access_key_file)?,
            session_token: None,
            cloud_role: self.store_cloud_role,
        })
    }
}

/// Prints a note about the store. On a terminal, the note overwrites the progress bar, which is then redrawn.
pub fn note(text: &str) {
    let erase = if std::io::stderr().is_terminal() { "\r\x1b[K" } else { "" };
    eprintln!("{erase}note: {}", escape::one_line(text));
}

fn misconfigured(error: StoreError) -> Failure {
    Failure::new(FailureClass::Config, error.to_string())
}
