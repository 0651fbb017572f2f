//! The credentials of client commands: certificates, tokens and passwords.

use super::address::CONNECTION_HEADING;
use super::password;
use super::path::{expand_home, path};
use crate::{Failure, FailureClass};
use clap::Args;
use duramen_client::{Bearer, ClientOptions};
use duramen_guards::tls::{ClientTls, TlsFiles};
use duramen_model::text_of;
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::sync::OnceLock;

/// TLS and authentication options of a client command.
#[derive(Debug, Clone, Default, Args)]
pub struct ClientArgs {
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    token: TokenArgs,
    /// Whether the client requests that the node record its appends in the audit log.
    #[arg(skip)]
    pub is_audited: bool,
}

/// Credentials to pass to child processes.
pub struct ChildProcessCredentials {
    pub flags: Vec<OsString>,
    /// The environment variables to set. Secrets are passed this way, because other users can see a process's
    /// arguments.
    pub variables: Vec<(&'static str, String)>,
}

impl ClientArgs {
    /// Builds the client options from these arguments.
    ///
    /// # Errors
    /// Fails if a file is missing or invalid.
    pub fn options(&self) -> Result<ClientOptions, Failure> {
        let token = self.bearer()?;
        let tls = self.tls.tls(token != Bearer::default())?;
        let token = if self.is_audited { token.audited() } else { token };
        Ok(ClientOptions { tls, token, ..ClientOptions::default() })
    }

    /// Lets a probe that runs beside a node authenticate with that node's certificate.
    pub(crate) fn allowing_node_certificate(mut self) -> Self {
        self.tls.allows_node_certificate = true;
        self
    }

    /// Returns the same credentials for child processes, which inherit the environment.
    ///
    /// The children read token and certificate files themselves, so they pick up renewed files. A password is read
    /// once, by this call, which never prompts the user for it.
    ///
    /// # Errors
    /// Fails if a file is missing or invalid, or if a user is given without a password.
    pub fn for_children(&self) -> Result<ChildProcessCredentials, Failure> {
        let TlsArgs { tls_dir, ca, cert, key, .. } = &self.tls;
        let token_file = &self.token.token_file;
        let files = [
            ("tls-dir", tls_dir),
            ("ca", ca),
            ("cert", cert),
            ("key", key),
            ("token-file", token_file),
        ];
        let flag = |name: &str, value: &OsStr| {
            let mut flag = OsString::from(format!("--{name}="));
            flag.push(value);
            flag
        };
        let flags =
            files.iter().filter_map(|(name, file)| Some(flag(name, file.as_ref()?.as_ref())));
        let mut passed = ChildProcessCredentials { flags: flags.collect(), variables: Vec::new() };
        if self.token.is_user() {
            let (name, password) = self.token.name_and_password(|name| {
                Err(Failure::new(
                    FailureClass::BadInput,
                    format!("there is no password for {name:?}"),
                )
                .cause("this command cannot ask for one: another program uses its terminal")
                .advice("name a file with --password-file, or set DURAMEN_PASSWORD"))
            })?;
            sign_in(&name, &password)?;
            passed.flags.push(flag("user", name.as_ref()));
            passed.variables.push(("DURAMEN_PASSWORD", password));
        }
        passed.variables.extend(self.token.token.clone().map(|token| ("DURAMEN_TOKEN", token)));
        self.options().map(|_| passed)
    }

    /// Returns the token or password, as [`TokenArgs::bearer`] does.
    pub fn bearer(&self) -> Result<Bearer, Failure> {
        self.token.bearer()
    }
}

/// Reads an environment variable, or returns `None` if it is unset or empty.
///
/// Credential variables are not declared with clap's `env`. clap would treat them like flags, and reject the command if
/// two conflicting ones were set.
fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

/// Like [`variable`], but for the path of a file or directory.
fn variable_path(name: &str) -> Result<Option<PathBuf>, Failure> {
    let path = variable(name).map(|path| expand_home(path.as_ref())).transpose();
    path.map_err(|error| Failure::new(FailureClass::Config, format!("{name}: {error}")))
}

/// The certificates of a client command.
#[derive(Debug, Clone, Default, Args)]
struct TlsArgs {
    /// Use TLS, with ca.pem, client.pem and client-key.pem from this directory (see `duramen tls
    /// client`) [env: DURAMEN_TLS_DIR].
    #[arg(help_heading = CONNECTION_HEADING, long, value_name = "DIR", value_parser = path())]
    tls_dir: Option<PathBuf>,
    /// The CA that signed the nodes' certificates. On its own, it enables TLS without a client certificate
    /// [default: ca.pem in --tls-dir].
    #[arg(help_heading = CONNECTION_HEADING, long, value_name = "FILE", value_parser = path())]
    ca: Option<PathBuf>,
    /// The client certificate [default: client.pem in --tls-dir].
    #[arg(help_heading = CONNECTION_HEADING, long, value_name = "FILE", requires = "key", value_parser = path())]
    cert: Option<PathBuf>,
    /// The client certificate's private key, not a record's key [default: client-key.pem in --tls-dir].
    #[arg(help_heading = CONNECTION_HEADING, long, value_name = "FILE", value_parser = path())]
    key: Option<PathBuf>,
    /// Whether the node's certificate is used if the directory has none for a client.
    #[arg(skip)]
    allows_node_certificate: bool,
}

impl TlsArgs {
    /// Returns the TLS settings, or `None` for a plaintext connection. `has_name` means that the client authenticates
    /// with a password or token, in which case the TLS directory need not contain a client certificate.
    ///
    /// # Errors
    /// Fails if a file is missing or invalid.
    pub fn tls(&self, has_name: bool) -> Result<Option<ClientTls>, Failure> {
        let Self { tls_dir, ca, cert, key, allows_node_certificate } = self;
        if key.is_some() && cert.is_none() {
            return Err(Failure::new(FailureClass::BadInput, "--key needs --cert")
                .cause("it names the private key of a client certificate")
                .advice("`duramen produce` takes a record's key as -k"));
        }
        let named = variable_path("DURAMEN_TLS_DIR")?;
        // If --ca overrides the CA in DURAMEN_TLS_DIR, the revocation list in that directory does not apply.
        let is_other_ca = tls_dir.is_none() && ca.is_some();
        let tls_dir = tls_dir.as_ref().or(named.as_ref());
        if tls_dir.is_none() && ca.is_none() && cert.is_none() {
            return Ok(None);
        }
        let directory = tls_dir.map_or(".".as_ref(), PathBuf::as_path);
        let mut files = TlsFiles::in_dir(directory, "client");
        let of_node = TlsFiles::in_dir(directory, "node");
        if *allows_node_certificate && !has_name && !files.cert.exists() && of_node.cert.exists() {
            files = of_node;
        }
        if is_other_ca {
            files.crl = None;
        }
        if tls_dir.is_none() && ca.is_none() {
            let error =
                "a client needs --ca for its --cert and --key, or --tls-dir with all of them";
            return Err(Failure::new(FailureClass::BadInput, error)
                .advice("create a certificate with `duramen tls client NAME`"));
        }
        for (file, given) in [(&mut files.ca, ca), (&mut files.cert, cert), (&mut files.key, key)] {
            if let Some(given) = given {
                file.clone_from(given);
            }
        }
        let has_none = || has_name && !files.cert.exists() && !files.key.exists();
        if cert.is_none() && (tls_dir.is_none() || has_none()) {
            return Ok(Some(ClientTls::without_certificate(&files)?));
        }
        let tls = ClientTls::new(&files.load()?);
        tls.map(Some).map_err(|error| Failure::new(FailureClass::Config, error))
    }
}

/// Token and password credentials, used with or without a client certificate.
#[derive(Debug, Clone, Default, Args)]
pub struct TokenArgs {
    /// A file containing an access token [default: the token in DURAMEN_TOKEN, else the path in DURAMEN_TOKEN_FILE].
    #[arg(help_heading = CONNECTION_HEADING, long, value_name = "FILE", value_parser = path())]
    token_file: Option<PathBuf>,
    /// The access token itself. Other users of this machine can see it: prefer --token-file.
    #[arg(help_heading = CONNECTION_HEADING, long, value_name = "TOKEN", conflicts_with = "token_file")]
    token: Option<String>,
    /// Authenticate as this user (see `duramen user`) [env: DURAMEN_USER].
    #[arg(help_heading = CONNECTION_HEADING, long, value_name = "NAME", conflicts_with_all = ["token", "token_file"])]
    user: Option<String>,
    /// A file containing the user's password [default: DURAMEN_PASSWORD, else the path in DURAMEN_PASSWORD_FILE, else
    /// an interactive prompt].
    #[arg(help_heading = CONNECTION_HEADING, long, value_name = "FILE", conflicts_with_all = ["token", "token_file"], value_parser = path())]
    password_file: Option<PathBuf>,
}

/// The cached user name and password. The user should be prompted only once, and a pipe can be read only once.
static USER: OnceLock<Bearer> = OnceLock::new();

impl TokenArgs {
    /// Returns the token or password, which is empty if none is given. Flags take precedence over environment
    /// variables, and among the variables a token takes precedence over a user.
    ///
    /// # Errors
    /// Fails if the file cannot be read or contains no token.
    #[allow(clippy::disallowed_methods, reason = "reads the token file")]
    pub fn bearer(&self) -> Result<Bearer, Failure> {
        if self.is_user() {
            if let Some(known) = USER.get() {
                return Ok(known.clone());
            }
            let (name, password) = self.name_and_password(password::prompt_for_password)?;
            return sign_in(&name, &password);
        }
        let mut token = self.token.clone();
        let mut file = self.token_file.clone();
        if token.is_none() && file.is_none() {
            token = variable("DURAMEN_TOKEN").map(|token| token.to_string_lossy().into_owned());
            file = variable_path("DURAMEN_TOKEN_FILE")?;
        }
        let bearer = match (token, file) {
            (Some(token), _) => Bearer::new(&token),
            (None, Some(file)) => {
                let text = std::fs::read(&file).and_then(text_of).map_err(|error| {
                    Failure::io(format!("cannot read the token from {}", file.display()), &error)
                })?;
                Bearer::renewed_from(&text, file)
            }
            (None, None) => return Ok(Bearer::default()),
        };
        bearer.ok_or_else(|| {
            Failure::new(FailureClass::BadInput, "the given text is not a token")
                .advice("`duramen token new` creates one")
        })
    }

    fn is_user(&self) -> bool {
        let has_token = self.token.is_some()
            || self.token_file.is_some()
            || variable("DURAMEN_TOKEN").or_else(|| variable("DURAMEN_TOKEN_FILE")).is_some();
        self.user.is_some()
            || self.password_file.is_some()
            || !has_token && variable("DURAMEN_USER").is_some()
    }

    fn name_and_password(
        &self,
        prompt: fn(&str) -> Result<String, Failure>,
    ) -> Result<(String, String), Failure> {
        let text = |name| variable(name).map(|value| value.to_string_lossy().into_owned());
        let Some(name) = self.user.clone().or_else(|| text("DURAMEN_USER")) else {
            let failure = Failure::new(FailureClass::BadInput, "--password-file needs a user");
            return Err(failure.advice("add --user NAME"));
        };
        let password = match (&self.password_file, text("DURAMEN_PASSWORD")) {
            (Some(file), _) => password::of_file(file)?,
            (None, Some(password)) => password,
            (None, None) => match variable_path("DURAMEN_PASSWORD_FILE")? {
                Some(file) => password::of_file(&file)?,
                None => prompt(&name)?,
            },
        };
        Ok((name, password))
    }
}

/// Builds the user's credentials, and caches them for the rest of the process.
fn sign_in(name: &str, password: &str) -> Result<Bearer, Failure> {
    let bearer = Bearer::password(name, password).ok_or_else(|| {
        Failure::new(FailureClass::BadInput, "a user name must not contain a colon")
            .advice("give only the name; the password comes from --password-file or a prompt")
    })?;
    Ok(USER.get_or_init(|| bearer).clone())
}
