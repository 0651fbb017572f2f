//! `duramen token`: creates tokens, and the keys that sign and verify them. Needs no node.

use crate::support::path::path;
use crate::support::stdout;
use crate::{Failure, FailureClass};
use clap::{Args, Subcommand, ValueEnum};
use duramen_metadata::access::{
    RequiredTokenClaims, SigningKeys, TokenSigningAlgorithm, new_token,
};
use duramen_model::{Clock, SystemClock, text_of};
use duramen_ops::settings::parse_duration;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Arguments of `duramen token`.
#[derive(Debug, Args)]
pub struct TokenCommandArgs {
    #[command(subcommand)]
    command: TokenSubcommand,
}

#[derive(Debug, Subcommand)]
enum TokenSubcommand {
    /// Print a new access token for a client.
    New(TokenNewArgs),
    /// Create a token signing key, or print the verification keys that nodes need.
    Keys(TokenKeysArgs),
}

#[derive(Debug, Args)]
struct TokenNewArgs {
    /// The client's name.
    #[arg(long, value_name = "NAME")]
    subject: String,
    /// Lifetime of the token.
    #[arg(long, value_name = "TIME", default_value = "1h")]
    ttl: String,
    /// The signing key file. If it contains several keys, the last one is used.
    #[arg(long, value_name = "FILE", value_parser = path())]
    key: PathBuf,
    /// The issuer; must match the nodes' access.token_issuer setting.
    #[arg(long, default_value = "duramen")]
    issuer: String,
    /// The audience; must match the nodes' access.token_audience setting.
    #[arg(long, default_value = "duramen")]
    audience: String,
}

#[derive(Debug, Args)]
struct TokenKeysArgs {
    /// Create a key in a new file that only its owner can read.
    #[arg(long, value_name = "FILE", conflicts_with = "public", value_parser = path())]
    new: Option<PathBuf>,
    /// The new key's id (kid), which must be unique among the keys in use [default: a random id].
    #[arg(long, value_name = "NAME", requires = "new")]
    kid: Option<String>,
    /// The type of the new key.
    #[arg(long, value_enum, default_value_t = KeyAlgorithmArg::Eddsa)]
    kind: KeyAlgorithmArg,
    /// Print the verification keys for these key files, in the format of --token-keys-file.
    #[arg(long, value_name = "FILE", num_args = 1.., value_parser = path())]
    public: Vec<PathBuf>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum KeyAlgorithmArg {
    /// Ed25519: nodes only have the public key, and cannot create tokens.
    Eddsa,
    /// A secret shared with the nodes: anyone who has it can create tokens.
    Hs256,
}

fn bad_input(error: impl Into<String>) -> Failure {
    Failure::new(FailureClass::BadInput, error.into())
}

/// Runs the subcommand.
pub fn run(commands: TokenCommandArgs) -> Result<(), Failure> {
    match commands.command {
        TokenSubcommand::New(new) => token(&new),
        TokenSubcommand::Keys(TokenKeysArgs { new: Some(file), kid, kind, .. }) => {
            make(&file, kid, kind)
        }
        TokenSubcommand::Keys(TokenKeysArgs { public, .. }) if !public.is_empty() => {
            let sets = public.iter().map(|file| read(file)).collect::<Result<Vec<_>, _>>()?;
            let all =
                SigningKeys::merge_sets(sets).map_err(|error| bad_input(error.to_string()))?;
            stdout::write(format!("{}\n", all.for_nodes()).as_bytes())
        }
        TokenSubcommand::Keys(_) => Err(bad_input("give --new or --public")
            .advice("`duramen token keys --new FILE`, then `duramen token keys --public FILE`")),
    }
}

fn token(new: &TokenNewArgs) -> Result<(), Failure> {
    let ttl = parse_duration(&new.ttl).filter(|ttl| *ttl >= Duration::from_secs(1));
    let ttl = ttl.ok_or_else(|| {
        bad_input("--ttl is not a time of at least a second, such as 30s, 15m, 12h or 7d")
    })?;
    let terms = RequiredTokenClaims {
        issuer: new.issuer.clone(),
        audiences: vec![new.audience.clone()],
        ..RequiredTokenClaims::default()
    };
    let now = SystemClock::new().wall();
    let token = new_token(&read(&new.key)?, &new.subject, &terms, now, ttl);
    let token = token.map_err(|error| bad_input(error.to_string()))?;
    stdout::write(format!("{token}\n").as_bytes())
}

#[allow(clippy::disallowed_methods, reason = "reads token keys")]
fn read(file: &Path) -> Result<SigningKeys, Failure> {
    let what = || format!("cannot read the keys from {}", file.display());
    let text = fs::read(file).and_then(text_of).map_err(|error| Failure::io(what(), &error))?;
    SigningKeys::read(&text).map_err(|error| bad_input(format!("{}: {error}", file.display())))
}

#[allow(clippy::disallowed_methods, reason = "writes token keys")]
fn make(file: &Path, kid: Option<String>, kind: KeyAlgorithmArg) -> Result<(), Failure> {
    let kind = match kind {
        KeyAlgorithmArg::Eddsa => TokenSigningAlgorithm::EdDsa,
        KeyAlgorithmArg::Hs256 => TokenSigningAlgorithm::Hs256,
    };
    let kid = kid.unwrap_or_else(|| uuid::Uuid::new_v4().to_string());
    let secret = SigningKeys::generate(kind, &kid).map_err(|error| bad_input(error.to_string()))?;
    let written =
        File::options().write(true).create_new(true).mode(0o600).open(file).and_then(|mut file| {
            file.write_all(secret.text().as_bytes()).and_then(|()| duramen_model::sync_all(&file))
        });
    written.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            Failure::new(FailureClass::CannotCreate, format!("{} already exists", file.display()))
                .cause("keys are never overwritten; nothing was changed")
                .advice("move it, or choose another file")
        }
        _ => Failure::io(format!("cannot write the key to {}", file.display()), &error),
    })?;
    eprintln!(
        "key {kid} is in {}; keep it where only the issuer of tokens can read it",
        file.display()
    );
    eprintln!("for the nodes: `duramen token keys --public {}`", file.display());
    Ok(())
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "tests look at files")]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_key_is_its_owners_only_and_is_never_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("key.json");
        make(&file, Some("k1".into()), KeyAlgorithmArg::Eddsa).unwrap();
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        let before = fs::read(&file).unwrap();
        assert_eq!(
            make(&file, None, KeyAlgorithmArg::Hs256).unwrap_err().class,
            FailureClass::CannotCreate
        );
        assert_eq!(fs::read(&file).unwrap(), before);
        let other = directory.path().join("other.json");
        assert_eq!(
            make(&other, Some(String::new()), KeyAlgorithmArg::Eddsa).unwrap_err().class,
            FailureClass::BadInput
        );
        assert!(!other.exists());
        assert!(!read(&file).unwrap().for_nodes().contains("\"d\""));
    }
}
