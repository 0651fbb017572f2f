//! Fuzzes the parser of the file of DNS records.

use duramen_frontends::dns::DnsRecordFile;
use duramen_model::lines_of;

/// Checks that a parse error names a line of the file and is safe to show in a terminal.
pub(super) fn run(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let Err(error) = DnsRecordFile::parse(text) else { return };
    assert!((1..=lines_of(text).count()).contains(&error.line), "{error:?}");
    assert!(!error.cause.contains(char::is_control), "{error:?}");
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let texts = [
        "blog.acme.com. 10.0.0.7 # old\nwww.acme.com. CNAME blog.acme.com.\n*.ads.example. BLOCK\n",
        "$ORIGIN acme.com.\n$TTL 1h\n@ IN SOA ns hostmaster (\n 1 1d 2h 4w 60 )\n MX 10 @\n",
        "acme.com. 60 TXT \"a; b\"\r_sip._tcp.acme.com. SRV 1 2 5060 db.\r",
    ];
    texts.map(|text| text.as_bytes().to_vec()).to_vec()
}
