//! The human-readable output of `duramen cluster init`: each node's settings, and the remaining setup steps.

use super::planned_node::NewNodeNameAndHost;
use super::{ADMIN, ADMIN_DIR};
use std::net::SocketAddr;
use std::path::Path;

const RPC_PORT: u16 = 8400;
const GOSSIP_PORT: u16 = 8401;
const HTTP_PORT: u16 = 8080;
const KAFKA_PORT: u16 = 9092;
/// The minimum number of nodes with which a cluster survives the loss of one.
const FAULT_TOLERANT_NODES_MIN: usize = 3;

/// Returns the `node.toml` of `machine`, which is one of `all`. Names and hosts contain no characters that TOML would
/// have to escape.
pub fn settings(
    machine: &NewNodeNameAndHost,
    all: &[NewNodeNameAndHost],
    gossip_key: &str,
    rack: Option<&str>,
    retention_age: Option<&str>,
) -> String {
    let labels = match rack {
        Some(rack) => format!("labels = [{:?}]", format!("rack={rack}")),
        None => r#"# labels = ["rack=a"]"#.into(),
    };
    let retention = match retention_age {
        Some(age) => format!("retention_age = {age:?}"),
        None => r#"# retention_age = "7d""#.into(),
    };
    let listen = |port| SocketAddr::new(machine.listens_on(all), port);
    let gossip_advertise = match machine.ip() {
        Some(_) => format!("advertise = \"{}\"", machine.address(GOSSIP_PORT)),
        None => format!(
            "# Without it, this is the local address that the host name has, or else the one that leads to the other nodes.\n\
             # advertise = \"10.0.0.7:{GOSSIP_PORT}\""
        ),
    };
    format!(
        include_str!("node.toml.in"),
        name = machine.name,
        rpc = listen(RPC_PORT),
        http = listen(HTTP_PORT),
        kafka = listen(KAFKA_PORT),
        gossip = listen(GOSSIP_PORT),
        rpc_advertised = machine.address(RPC_PORT),
        kafka_advertised = machine.address(KAFKA_PORT),
        gossip_advertise = gossip_advertise,
        gossip_key = gossip_key,
        join = format_args!("{:?}", addresses(all, GOSSIP_PORT)),
        founders = format_args!("{:?}", all.iter().map(|node| &node.name).collect::<Vec<_>>()),
        admin = ADMIN,
        labels = labels,
        retention = retention,
    )
}

fn addresses(all: &[NewNodeNameAndHost], port: u16) -> Vec<String> {
    all.iter().map(|machine| machine.address(port)).collect()
}

/// Returns the instructions for the remaining setup steps. `dir` is the output directory as the user typed it, and
/// `admin` is the absolute path of the administrator's directory.
pub fn steps(
    all: &[NewNodeNameAndHost],
    dir: &Path,
    admin: &Path,
    days: u32,
    retention_age: Option<&str>,
) -> String {
    let kept = retention_age.unwrap_or("ever, unless you set a retention");
    let count = all.len();
    let too_few = if count < FAULT_TOLERANT_NODES_MIN {
        "With fewer than three nodes, the cluster stops when one of them is lost.\n"
    } else {
        ""
    };
    format!(
        "created {}: a directory for each node, and {ADMIN_DIR} for you\n\n\
         {}\n\
         2. Wait for the cluster:\n\n  \
         export DURAMEN_ADDR={}\n  \
         export DURAMEN_TLS_DIR={}\n  \
         duramen cluster health --nodes {count} --exit-when-healthy\n\n\
         3. Give each application a password and permissions. It also needs {ADMIN_DIR}/ca.pem.\n\n  \
         duramen user add alice\n  \
         duramen acl add alice 'orders*' produce,consume\n\n\
         Keep {ADMIN_DIR} away from the nodes: its keys create certificates, and may do everything in the cluster.\n\
         The certificates expire within {days} days, one after another. Records are kept for {kept}.\n\
         {too_few}",
        dir.display(),
        start_instructions(all, dir),
        shell_quote(&addresses(all, RPC_PORT).join(",")),
        shell_quote(&admin.to_string_lossy()),
    )
}

fn start_instructions(all: &[NewNodeNameAndHost], dir: &Path) -> String {
    if all.iter().all(NewNodeNameAndHost::is_loopback) {
        let line = |NewNodeNameAndHost { name, .. }: &NewNodeNameAndHost| {
            let file = shell_quote(&dir.join(name).join("node.toml").to_string_lossy());
            format!("  duramen serve --config {file} 2>{name}.log &\n")
        };
        return format!("1. Start the nodes:\n\n{}", all.iter().map(line).collect::<String>());
    }
    let line = |machine: &NewNodeNameAndHost| {
        format!("  duramen serve --config {}/node.toml    # on {}\n", machine.name, machine.host())
    };
    format!(
        "1. Copy each node's directory to its machine, and start the nodes in any order:\n\n{}\n   \
         The first lines of node.toml say how to run it with the Debian package.\n   \
         Open the ports {RPC_PORT} (gRPC), {HTTP_PORT} (HTTPS) and {KAFKA_PORT} (Kafka), and between the nodes \
         {GOSSIP_PORT} (TCP and UDP).\n",
        all.iter().map(line).collect::<String>()
    )
}

/// Quotes `word` for a shell, if necessary.
fn shell_quote(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-:,".contains(&byte);
    if word.bytes().all(is_plain) {
        word.into()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::super::planned_node::{known_hosts, read_all};
    use super::*;
    use duramen_ops::settings::{SettingSources, Settings};

    fn machines(line: &str) -> Vec<NewNodeNameAndHost> {
        read_all(&line.split(' ').map(Into::into).collect::<Vec<String>>(), known_hosts).unwrap()
    }

    fn load(text: String) -> Settings {
        let file = Some(("/etc/duramen/node.toml".into(), text));
        SettingSources { file, ..SettingSources::default() }.merge_and_validate().unwrap().settings
    }

    #[test]
    fn a_node_listens_where_its_host_leads_and_advertises_that_host() {
        for (line, listens, host, gossip) in [
            ("n1=A.example.net n2=b", "0.0.0.0", "a.example.net", None),
            ("n1=10.0.0.1 n2=b", "0.0.0.0", "10.0.0.1", Some("10.0.0.1:8401")),
            ("n1=fd00::1 n2=[fd00::2]", "[::]", "[fd00::1]", Some("[fd00::1]:8401")),
            ("n1=a.example.net. n2=b.", "0.0.0.0", "a.example.net", None),
            ("n1=both n2=six", "[::]", "both", None),
            ("n1=both n2=four", "0.0.0.0", "both", None),
            ("n1=a n2=fd00::2", "[::]", "a", None),
            ("n1=127.0.0.2 n2=localhost", "127.0.0.2", "127.0.0.2", Some("127.0.0.2:8401")),
        ] {
            let all = machines(line);
            let read = load(settings(&all[0], &all, &"07".repeat(32), None, None));
            assert_eq!(read.rpc.addr.to_string(), format!("{listens}:8400"), "{line}");
            assert_eq!(read.gossip.addr.to_string(), format!("{listens}:8401"), "{line}");
            assert_eq!(read.cluster.advertise_rpc.unwrap().as_str(), format!("{host}:8400"));
            assert_eq!(read.kafka.advertised_addr.unwrap().as_str(), format!("{host}:9092"));
            assert_eq!(read.gossip.advertise.map(|addr| addr.to_string()).as_deref(), gossip);
            assert_eq!(read.gossip.join[0].as_str(), format!("{host}:8401"));
            assert_eq!(read.cluster.founders, ["n1", "n2"]);
            assert_eq!(read.tls.key_file.unwrap(), Path::new("/etc/duramen/node-key.pem"));
        }
    }

    #[test]
    fn the_settings_in_comments_are_valid() {
        let all = machines("n1=a");
        let text = settings(&all[0], &all, &"07".repeat(32), None, None);
        // Indented comments are shell commands.
        let commented =
            |line: &str| line.contains(" = ") && line.starts_with("# ") && !line.starts_with("#  ");
        let lines = text.lines().map(|line| if commented(line) { &line[2..] } else { line });
        let read = load(lines.collect::<Vec<_>>().join("\n"));
        assert!(read.log.retention_age.is_some() && read.cluster.remove_dead_after.is_some());
    }

    #[test]
    fn the_steps_can_be_pasted_into_a_shell() {
        let all = machines("n1=fd00::1");
        let text = steps(&all, "x".as_ref(), "/ada's files/admin".as_ref(), 365, Some("7d"));
        assert!(text.contains("Records are kept for 7d."), "{text}");
        assert!(text.contains("export DURAMEN_ADDR='[fd00::1]:8400'\n"), "{text}");
        assert!(text.contains(r"export DURAMEN_TLS_DIR='/ada'\''s files/admin'"), "{text}");
        assert!(text.contains("fewer than three nodes"), "{text}");
    }
}
