"""The resolvers of glibc and Go, on another machine than the node, find aliases, wildcards and a node that advertises a
host name. usage: resolvers.py PATH/TO/duramen PATH/TO/lookup"""

import subprocess
import sys
from pathlib import Path

from hosts import Host, network, replace_file, until

DURAMEN, LOOKUP = sys.argv[1:]
RECORDS = """\
blog.acme.test. 60 IN A 10.0.0.7
www.acme.test.  CNAME blog.acme.test.
wiki.acme.test. CNAME intranet.corp.test.
log.acme.test.  CNAME n1.node.duramen.
*.dev.test.     10.0.0.8
*.alias.test.   CNAME intranet.corp.test.
"""
INTRANET = "10.0.0.9"


def addresses(*command: str) -> set[str]:
    found = subprocess.run(command, capture_output=True, text=True, timeout=60).stdout
    return {line.split()[0] for line in found.splitlines()}


def check(what: str, server: Host, wanted: dict[str, str]) -> None:
    Path("resolv.conf").write_text(f"nameserver {server.ip}\n")
    wrong = {
        (resolver[-1], name): found
        for name, ip in wanted.items()
        for resolver in (["getent", "ahosts"], [LOOKUP])
        if (found := addresses(*resolver, name)) != set(ip.split())
    }
    assert not wrong, wrong
    print(f"{what}: glibc and Go agree with the {len(wanted)} expected answers")


def is_up(server: Host) -> bool:
    return "0" in addresses("dig", "+short", f"@{server.ip}", "_kafka._tcp.duramen", "SRV")


def main() -> None:
    alone, forwarder, upstream = Host(), Host(), Host()
    replace_file("/etc/nsswitch.conf", "hosts: files dns\n")
    replace_file("/etc/resolv.conf", "")
    replace_file("/etc/host.conf", "multi on\n")
    Path("records").write_text(RECORDS)
    Path("corp").write_text(f"intranet.corp.test. {INTRANET}\n")

    def serve(host: Host, known: str, *flags: str) -> None:
        """Starts a node whose machine alone has `known` in /etc/hosts."""
        Path(f"{host.name}.hosts").write_text(known)
        host.enter += [
            "unshare",
            "--mount",
            "sh",
            "-c",
            f'mount --bind {host.name}.hosts /etc/hosts && exec "$@"',
            "sh",
        ]
        host.serve(DURAMEN, "n1", host, f"--dns-addr={host.ip}:53", *flags)
        until("the node serves DNS", lambda: is_up(host))

    known = f"{INTRANET} intranet.corp.test\n127.0.1.1 broker\n{alone.ip} broker\n"
    serve(alone, known, "--dns-records=records", "--peer-addr=broker:8400")
    serve(upstream, "", "--dns-records=corp")
    serve(forwarder, "", "--dns-records=records", f"--dns-upstream={upstream.ip}:53")

    wanted = {"www.acme.test": "10.0.0.7", "a.dev.test": "10.0.0.8", "a.b.dev.test": "10.0.0.8"}
    wanted |= {"wiki.acme.test": INTRANET, "a.alias.test": INTRANET}
    # The node resolves only the names that its operator has chosen.
    wanted |= {"intranet.corp.test": "", "broker": "", "n2.node.duramen": ""}
    of_node = ["n1.node.duramen", "log.acme.test"]
    check("without an upstream server", alone, wanted | dict.fromkeys(of_node, alone.ip))
    check("without dns.open_recursion", forwarder, wanted | dict.fromkeys(of_node, forwarder.ip))


if __name__ == "__main__":
    with network():
        main()
