//! The DNS front end. It serves the locations of the cluster's nodes and topics and the records of a file, and forwards
//! other queries to an upstream server. `docs/extras/dns.md` describes the responses. Start reading at `serve.rs`.
//!
//! ```text
//! serve.rs          packets and connections
//! └─ resolver.rs      one query: authorization, record lookup, response truncation
//!    ├─ records.rs  the record file
//!    ├─ members.rs  the names of nodes and topics
//!    ├─ upstream.rs all other names: another server, and a cache
//!    ├─ system_resolver.rs  the targets of aliases, by this machine's own resolver
//!    └─ faults.rs   fault injection, for testing clients
//! ```

mod faults;
mod members;
mod records;
mod remote_directory;
mod resolver;
mod serve;
mod system_resolver;
mod upstream;

pub use faults::{
    DELAY_MAX, DnsFaultKind, DnsFaultRule, DnsFaults, FAULTS_MAX, TooManyFaultRulesError,
};
pub use records::{DnsRecordFile, DnsRecordFileError};
pub use serve::{DnsFrontend, DnsLimits};

use duramen_observe::metrics::Protocol;

/// The metric labels of the DNS port. Each query is counted under the source that is responsible for the name in its
/// first question: the record file, the cluster or the upstream server.
pub static PROTOCOL: Protocol = Protocol {
    name: "dns",
    methods: &[
        ("record", "dns/record"),
        ("member", "dns/member"),
        ("forward", "dns/forward"),
        ("other", "other"),
    ],
};
