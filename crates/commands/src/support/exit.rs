//! Command failures. Each says what happened, why, and what to try, and has an exit code that scripts can test.

use super::wrong_port;
use duramen_client::{ClientError, Refusal, TlsRejection};
use duramen_guards::tls::TlsError;
use duramen_model::{DetailedReason, escape};
use duramen_ops::data_dir::DataDirError;
use duramen_ops::settings::{SettingProblem, SettingsError};
use duramen_ops::signals::StopSignal;
use std::error::Error;
use std::fmt;
use std::io;
use tonic::Code;

/// This advice names no command, because the same token would fail for that too.
const PROVIDER_KEY_ADVICE: &str =
    "retry a little later; the node's log shows why it cannot fetch the identity provider's keys";

/// The class of a failure, which determines the exit code. Success is 0, and clap exits with 2 on a usage error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureClass {
    /// Exit code 1: a general failure at run time.
    Runtime,
    /// Exit code 3: `apply --check` has found that the cluster differs from its files.
    Drift,
    /// Exit code 64: the input is invalid.
    BadInput,
    /// Exit code 65: a conditional write was rejected because its condition does not hold.
    Conflict,
    /// Exit code 66: a key does not exist.
    NoSuchKey,
    /// Exit code 69: the node cannot be reached, or a port is in use.
    Unavailable,
    /// Exit code 73: the data directory is in use, or a file cannot be created.
    CannotCreate,
    /// Exit code 74: reading or writing failed.
    Io,
    /// Exit code 75: a temporary failure, so a retry may succeed.
    Temporary,
    /// Exit code 77: permission was denied.
    Permission,
    /// Exit code 78: the configuration is invalid, or does not match the stored data.
    Config,
    /// Exit code 130 or 143: a signal stopped the command before it completed.
    Signal(StopSignal),
}

impl FailureClass {
    /// Returns the exit code.
    pub const fn code(self) -> u8 {
        match self {
            Self::Runtime => 1,
            Self::Drift => 3,
            Self::BadInput => 64,
            Self::Conflict => 65,
            Self::NoSuchKey => 66,
            Self::Unavailable => 69,
            Self::CannotCreate => 73,
            Self::Io => 74,
            Self::Temporary => 75,
            Self::Permission => 77,
            Self::Config => 78,
            Self::Signal(signal) => signal.exit_code(),
        }
    }
}

/// The failure of a subcommand: an error message, its cause, and advice for the user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The class, which determines the exit code.
    pub class: FailureClass,
    /// A description of what went wrong.
    pub error: String,
    /// The underlying cause, if it is known.
    pub cause: Option<String>,
    /// A suggestion for the user, if there is one.
    pub advice: Option<String>,
    /// The node's error response, if one caused the failure. Commands inspect it to choose their own advice.
    pub refusal: Option<Box<Refusal>>,
}

impl Failure {
    /// Creates a failure without a cause or advice.
    pub fn new(class: FailureClass, error: impl Into<String>) -> Self {
        Self { class, error: error.into(), cause: None, advice: None, refusal: None }
    }

    /// Whether a node refused the request for this reason.
    pub fn has_reason(&self, reason: DetailedReason) -> bool {
        self.refusal.as_ref().is_some_and(|refusal| refusal.has_reason(reason))
    }

    /// Whether the requested change was committed, and the node only failed to return the result.
    pub fn is_committed_change(&self) -> bool {
        self.has_reason(DetailedReason::NotApplied)
            && self.refusal.as_ref().is_some_and(|refusal| refusal.code == Code::DeadlineExceeded)
    }

    /// Adds the cause.
    #[must_use]
    pub fn cause(self, cause: impl Into<String>) -> Self {
        Self { cause: Some(cause.into()), ..self }
    }

    /// Adds the advice.
    #[must_use]
    pub fn advice(self, advice: impl Into<String>) -> Self {
        Self { advice: Some(advice.into()), ..self }
    }

    /// Creates a failure from an I/O error.
    pub fn io(what: impl Into<String>, error: &io::Error) -> Self {
        let class = match error.kind() {
            // The user named the wrong file: it does not exist, is a directory, or is not text.
            io::ErrorKind::NotFound | io::ErrorKind::IsADirectory | io::ErrorKind::InvalidData => {
                FailureClass::BadInput
            }
            io::ErrorKind::PermissionDenied => FailureClass::Permission,
            _ => FailureClass::Io,
        };
        Self::new(class, what).cause(error.to_string())
    }
}

/// Formats the failure as `error: …`, `cause: …` and `try: …` lines. Continuation lines are indented, and control
/// characters are escaped.
impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let indent = |text: &str| escape::lines(text).replace('\n', "\n       ");
        write!(f, "error: {}", indent(&self.error))?;
        if let Some(cause) = &self.cause {
            write!(f, "\ncause: {}", indent(cause))?;
        }
        if let Some(advice) = &self.advice {
            write!(f, "\ntry:   {}", indent(advice))?;
        }
        Ok(())
    }
}

impl Error for Failure {}

/// Joins the causes of an error, outermost first, leaving out repeated text.
pub fn causes(error: &dyn Error) -> Option<String> {
    let mut texts: Vec<String> = Vec::new();
    let mut source = error.source();
    while let Some(below) = source {
        let text = below.to_string();
        if texts.last().is_none_or(|last| !last.contains(&text)) {
            texts.push(text);
        }
        source = below.source();
    }
    (!texts.is_empty()).then(|| texts.join(": "))
}

impl From<SettingsError> for Failure {
    fn from(error: SettingsError) -> Self {
        let unreadable =
            |fault: &SettingProblem| matches!(fault, SettingProblem::Unreadable { .. });
        let advice = if error.faults.iter().any(unreadable) {
            "give the configuration file with --config or DURAMEN_CONFIG; `duramen config sample` \
             prints an example"
        } else {
            "`duramen config sample` shows every setting with its limits and default"
        };
        Self::new(FailureClass::Config, "the configuration is not valid")
            .cause(error.to_string())
            .advice(advice)
    }
}

impl From<DataDirError> for Failure {
    fn from(error: DataDirError) -> Self {
        let class = match &error {
            DataDirError::Locked { .. }
            | DataDirError::NotADirectory { .. }
            | DataDirError::Link { .. }
            | DataDirError::Foreign { .. }
            | DataDirError::NotWritable { .. } => FailureClass::CannotCreate,
            DataDirError::TooNew { .. }
            | DataDirError::OtherCluster { .. }
            | DataDirError::OfAMirror { .. }
            | DataDirError::OfANode { .. } => FailureClass::Config,
            DataDirError::Permission { .. } => FailureClass::Permission,
            DataDirError::Damaged { .. } | DataDirError::Wiped { .. } | DataDirError::Io { .. } => {
                FailureClass::Io
            }
        };
        let advice = error.advice();
        Self { cause: causes(&error), ..Self::new(class, error.to_string()).advice(advice) }
    }
}

impl From<TlsError> for Failure {
    fn from(error: TlsError) -> Self {
        let class = match &error {
            TlsError::Read { source, .. } if source.kind() == io::ErrorKind::PermissionDenied => {
                FailureClass::Permission
            }
            TlsError::Read { .. } | TlsError::Content { .. } => FailureClass::Config,
        };
        Self::new(class, format!("certificates cannot be used: {error}")).advice(
            "check them with `duramen tls verify DIR`; create new ones with `duramen tls init`",
        )
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let failure = |class| Self { cause: causes(&error), ..Self::new(class, error.to_string()) };
        if let Some(failure) = wrong_port::http_port_within_tls(&error) {
            return failure;
        }
        if let Some(rejection) = error.turned_away() {
            return failure(FailureClass::Unavailable)
                .cause(rejection.to_string())
                .advice(tls_advice(&rejection));
        }
        let deadline_failure = |class, advice| {
            let lacks_key = error.has_expired_with_reason(DetailedReason::ProviderKey);
            failure(class).advice(if lacks_key { PROVIDER_KEY_ADVICE } else { advice })
        };
        match &error {
            ClientError::Address { .. } => failure(FailureClass::BadInput)
                .advice("give the node's address as --addr HOST:PORT"),
            ClientError::Unavailable { .. } => failure(FailureClass::Unavailable).advice(
                "if the node is down, restart it, or name another node with --addr HOST:PORT; \
                 if you have none yet, start a node with `duramen`",
            ),
            ClientError::Lost { .. } => failure(FailureClass::Unavailable)
                .advice("check whether the node still runs; its log shows rejected clients"),
            ClientError::Deadline { definite: true, .. } => deadline_failure(
                FailureClass::Temporary,
                "`duramen cluster health` lists the problems; retry when they are solved",
            ),
            ClientError::Deadline { .. } => deadline_failure(
                FailureClass::Unavailable,
                "`duramen cluster health` lists the problems",
            ),
            ClientError::Protocol { .. } => failure(FailureClass::Runtime)
                .advice("compare `duramen version` here and on the node"),
            ClientError::Refused(refusal) => rejection_to_failure(refusal),
        }
    }
}

/// Returns advice for a failed TLS handshake with a node.
fn tls_advice(rejection: &TlsRejection) -> &'static str {
    match rejection {
        TlsRejection::NeedsTls => {
            "--tls-dir DIR with the certificate of a client: `duramen tls client NAME` makes one; or \
             --ca FILE, if the node does not require client certificates"
        }
        TlsRejection::NoTls => "remove --tls-dir and DURAMEN_TLS_DIR, or check the address",
        TlsRejection::Shown(_) if rejection.is_the_nodes_word() => {
            "check this client's certificate with `duramen tls verify DIR`; the node's log shows why it \
             rejects a client"
        }
        TlsRejection::Shown(_) => {
            "check the node's certificate with `duramen tls show DIR` where the node runs: it must be \
             valid, name this address, and be signed by a CA that this client trusts (--tls-dir, --ca)"
        }
    }
}

/// Converts a node's refusal of a request to a failure.
fn rejection_to_failure(refusal: &Refusal) -> Failure {
    let class = match refusal.code {
        Code::InvalidArgument | Code::NotFound | Code::OutOfRange => FailureClass::BadInput,
        Code::PermissionDenied | Code::Unauthenticated => FailureClass::Permission,
        Code::Unavailable | Code::ResourceExhausted => FailureClass::Temporary,
        Code::DataLoss => FailureClass::Io,
        _ => FailureClass::Runtime,
    };
    let cause = format!("{} ({})", refusal.message, code_name(refusal.code));
    let what = match refusal {
        _ if refusal.is_outcome_unknown() => "the outcome is unknown",
        _ if refusal.may_be_interrupted() => "the request failed",
        _ => "the node refused",
    };
    let failure = Failure {
        refusal: Some(Box::new(refusal.clone())),
        ..Failure::new(class, what).cause(cause)
    };
    match &refusal.leader {
        Some(leader) => {
            failure.advice(format!("repeat the command with --addr {}, the leader", leader.address))
        }
        None => Failure { advice: rejection_advice(refusal, class).map(Into::into), ..failure },
    }
}

/// Returns advice for a node's error response, or `None` if the node's message already includes advice.
fn rejection_advice(refusal: &Refusal, class: FailureClass) -> Option<&'static str> {
    Some(match refusal.code {
        Code::Unauthenticated if refusal.has_reason(DetailedReason::Token) => {
            "get a token from your identity provider, or create another one with `duramen token new`; \
             its key, issuer and audience must match the nodes' settings"
        }
        Code::Unauthenticated if refusal.has_reason(DetailedReason::Password) => {
            "check --user and the password; `duramen user add NAME` sets a new one"
        }
        Code::Unauthenticated => {
            "authenticate with --user NAME or --token-file FILE; `duramen user add` creates a user, \
             `duramen token new` a token"
        }
        Code::PermissionDenied if refusal.has_reason(DetailedReason::MissingPermission) => {
            "an administrator can see why with `duramen acl explain`, and grant it with `duramen acl add`"
        }
        Code::PermissionDenied => return None,
        Code::NotFound if refusal.has_reason(DetailedReason::UnknownTopic) => {
            "`duramen topic list` shows all topics, `duramen topic create NAME` creates one"
        }
        Code::NotFound => "`duramen topic describe NAME` shows all partitions",
        Code::OutOfRange => "`duramen describe` shows the first and last offsets",
        Code::InvalidArgument if refusal.has_reason(DetailedReason::Plugin) => {
            "correct the records; `duramen plugin doc NAME` says what the plugin expects"
        }
        Code::Unavailable if refusal.has_reason(DetailedReason::ProviderKey) => PROVIDER_KEY_ADVICE,
        _ if class == FailureClass::Temporary => "retry a little later",
        _ => "`duramen describe` shows the state of the topic",
    })
}

/// Returns the name of a status code as the gRPC documentation spells it, such as `NOT_FOUND`.
fn code_name(code: Code) -> String {
    let mut name = String::new();
    for (position, c) in format!("{code:?}").chars().enumerate() {
        if c.is_uppercase() && position > 0 {
            name.push('_');
        }
        name.push(c.to_ascii_uppercase());
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(code: Code, detailed_reason: Option<DetailedReason>) -> ClientError {
        ClientError::Refused(Refusal { detailed_reason, ..Refusal::new(code, "no") })
    }

    #[test]
    fn a_failure_is_three_lines() {
        let failure = Failure::new(FailureClass::Io, "it \x1b[2Jbroke")
            .cause("it\nwas old")
            .advice("a new one");
        assert_eq!(
            failure.to_string(),
            "error: it \\u{1b}[2Jbroke\ncause: it\n       was old\ntry:   a new one"
        );
    }

    #[test]
    fn a_busy_data_directory_and_one_of_tomorrow_have_codes_of_their_own() {
        let path = std::path::PathBuf::from("d");
        let locked = DataDirError::Locked { path: path.clone(), pid: "7".into(), host: "h".into() };
        assert_eq!(Failure::from(locked).class.code(), 73);
        let failure = Failure::from(DataDirError::TooNew { path, version: 2, readable: 1 });
        assert_eq!(failure.class.code(), 78);
        assert!(failure.advice.is_some_and(|advice| advice.contains("format version 2")));
    }

    #[test]
    fn temporary_and_permanent_refusals_have_different_classes() {
        let refused = |code| Failure::from(refused(code, None));
        assert_eq!(refused(Code::ResourceExhausted).class.code(), 75);
        assert_eq!(refused(Code::OutOfRange).class.code(), 64);
        let cause = refused(Code::OutOfRange).cause;
        assert_eq!(cause.as_deref(), Some("no (OUT_OF_RANGE)"));
    }

    #[test]
    fn a_missing_provider_key_points_to_the_nodes_log() {
        let refused = || refused(Code::Unavailable, Some(DetailedReason::ProviderKey));
        let expired = ClientError::Deadline {
            after: std::time::Duration::ZERO,
            definite: true,
            source: Some(refused().into()),
        };
        for failure in [crate::support::admin::admin_failure(refused()), expired.into()] {
            assert_eq!(failure.advice.as_deref(), Some(PROVIDER_KEY_ADVICE));
        }
    }

    #[test]
    fn an_unknown_outcome_is_not_called_a_refusal() {
        let codes = [Code::Unknown, Code::Unavailable, Code::ResourceExhausted];
        for (code, is_refused) in codes.into_iter().zip([false, false, true]) {
            let refusal = Refusal { definite: false, ..Refusal::new(code, "no") };
            for text in [refusal.to_string(), format!("{:?}", rejection_to_failure(&refusal))] {
                assert_eq!(text.contains("refused"), is_refused, "{text}");
            }
        }
    }

    #[test]
    fn rules_are_advised_only_where_a_rule_would_help() {
        use duramen_metadata::access::{Action, Denied};
        let advice = |reason: Option<&str>| {
            let denied = Denied::Forbidden {
                subject: "ada".into(),
                action: Action::Produce,
                object: "log".into(),
                reason: reason.map(Into::into),
            };
            Failure::from(refused(Code::PermissionDenied, denied.detailed_reason())).advice
        };
        assert!(advice(None).unwrap().contains("duramen acl add"));
        assert_eq!(advice(Some("the audit log is written by nodes only")), None);
    }

    #[test]
    fn a_client_that_sent_a_token_is_not_advised_to_send_one() {
        let advice = |reason| Failure::from(refused(Code::Unauthenticated, reason)).advice.unwrap();
        assert!(
            advice(Some(DetailedReason::Token)).contains("another one with `duramen token new`")
        );
        assert!(advice(None).contains("--token-file"));
    }

    #[test]
    fn the_advice_for_an_untrusted_node_is_about_its_certificate_and_not_the_clients() {
        let advice = |reason: &str| {
            let source = Box::new(TlsRejection::Shown(reason.into()));
            Failure::from(ClientError::Unavailable { address: "n:1".into(), source })
                .advice
                .unwrap()
        };
        let stranger = advice("its certificate is from a CA that is not trusted here");
        assert!(stranger.contains("where the node runs"), "{stranger}");
        let revoked =
            advice("it refuses the connection: the certificate presented to it is revoked");
        assert!(revoked.contains("this client's certificate"), "{revoked}");
    }

    #[test]
    fn the_advice_for_an_unknown_topic_says_how_to_create_it() {
        let advice = |reason| Failure::from(refused(Code::NotFound, reason)).advice.unwrap();
        assert!(advice(Some(DetailedReason::UnknownTopic)).contains("duramen topic create"));
        assert!(advice(None).starts_with("`duramen topic describe"));
    }

    #[test]
    fn signals_end_as_shells_expect() {
        assert_eq!(FailureClass::Signal(StopSignal::Interrupt).code(), 130);
        assert_eq!(FailureClass::Signal(StopSignal::Terminate).code(), 143);
    }
}
