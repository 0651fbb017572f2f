//! The startup banner for a node that runs on a terminal. It shows the node's addresses and some commands to try.

use duramen::node::Node;
use duramen_commands::support::stdout;
use duramen_ops::settings::{KafkaAddr, Settings};
use std::io::{self, IsTerminal};
use std::net::{IpAddr, SocketAddr};

/// Prints the startup banner if standard output is a terminal.
pub async fn print(node: &Node, settings: &Settings) {
    if io::stdout().is_terminal() {
        let program = std::env::args().next().unwrap_or_else(|| "duramen".into());
        let rpc = node.rpc_addr();
        let http = node.http_addr();
        let all = node.ports().listening().map(|(port, addr)| (port.title, addr));
        let others = all.filter(|(_, addr)| ![rpc, http].contains(addr));
        let others: Vec<_> = others.chain(node.ports().listeners()).collect();
        // Write in the background and ignore errors: a paused terminal must not block the node, and a closed one needs
        // no banner.
        let _ = stdout::write_in_background(text(&program, rpc, http, &others, settings)).await;
    }
}

fn text(
    program: &str,
    rpc: SocketAddr,
    http: SocketAddr,
    others: &[(&str, SocketAddr)],
    settings: &Settings,
) -> String {
    let local = |address: SocketAddr| {
        let ip = match address.ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => "127.0.0.1".into(),
            IpAddr::V6(ip) if ip.is_unspecified() => "[::1]".into(),
            IpAddr::V4(ip) => ip.to_string(),
            IpAddr::V6(ip) => format!("[{ip}]"),
        };
        format!("{ip}:{}", address.port())
    };
    let rpc = local(rpc);
    let http = local(http);
    let other = |&(title, addr): &(&str, SocketAddr)| {
        let is_moved = title == "Kafka"
            && settings.kafka.addr == KafkaAddr::Auto
            && addr != KafkaAddr::DEFAULT;
        let note = if is_moved { " (port 9092 is taken)" } else { "" };
        format!("  {title:11} {}{note}\n", local(addr))
    };
    let others: String = others.iter().map(other).collect();
    let at = if rpc == duramen_commands::RPC_ADDR_DEFAULT {
        String::new()
    } else {
        format!(" --addr {rpc}")
    };
    let tls = settings.tls.dir.as_ref().map(|dir| dir.display());
    let at = at + tls.as_ref().map_or_else(String::new, |dir| format!(" --tls-dir {dir}")).as_str();
    let (scheme, shown) = match &tls {
        None if !settings.tls.is_on() => ("http", String::new()),
        None => ("https", " --cacert CA --cert CERTIFICATE --key KEY".into()),
        Some(dir) => {
            let files = format!("--cert {dir}/client.pem --key {dir}/client-key.pem");
            ("https", format!(" --cacert {dir}/ca.pem {files}"))
        }
    };
    let durability = settings.log.durability;
    let data_dir = settings.data_dir.display();
    format!(
        "\n  duramen {} serves\n\n  gRPC        {rpc}\n  HTTP        {scheme}://{http}\n  \
         console     {scheme}://{http}/ in a browser\n{others}  \
         durability  {durability}\n  data        {data_dir}\n\n  In another terminal:\n\n    \
         echo 'hello, log' | {program} produce log{at}\n    {program} consume log{at}\n    \
         curl{shown} {scheme}://{http}/v1/topics/log/records\n\n",
        env!("CARGO_PKG_VERSION")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commands_can_be_copied_as_they_are() {
        let settings = Settings::default();
        let kafka = ("Kafka", KafkaAddr::DEFAULT);
        let text = text("./duramen", settings.rpc.addr, settings.http.addr, &[kafka], &settings);
        assert!(text.contains("\n    ./duramen consume log\n"), "{text}");
        assert!(text.contains("curl http://127.0.0.1:8080/v1/topics/log/records"), "{text}");
        assert!(text.contains("\n  Kafka       127.0.0.1:9092\n"), "{text}");
        let elsewhere = "0.0.0.0:9".parse().unwrap();
        let text = super::text("duramen", elsewhere, settings.http.addr, &[], &settings);
        assert!(text.contains("duramen consume log --addr 127.0.0.1:9\n"), "{text}");
    }
}
