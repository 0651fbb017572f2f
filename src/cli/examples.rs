//! The examples in each command's help. They can be typed as they are, and a test parses each of them.

use clap::Command;

/// Pairs of a subcommand's path and its examples. The empty path stands for `duramen` itself. The first line of each
/// text has no indentation.
const EXAMPLES: &[(&str, &str)] = &[
    (
        "",
        "\
  echo 'hello, log' | duramen produce log    while `duramen` runs a node
  duramen consume log",
    ),
    (
        "serve",
        "\
  duramen serve --data-dir ~/log                        a single node
  duramen serve --data-dir n2 --node-name n2 --join 127.0.0.1:8401 \\
      --rpc-addr 127.0.0.1:8410 --http-addr 127.0.0.1:8081 --gossip-addr 127.0.0.1:8411
                                                        a second one on the same machine joins it
  duramen serve --tls-dir ./duramen-tls --rpc-addr 0.0.0.0:8400
                                                        reachable from other machines, after
                                                        `duramen tls init --host NAME`
  duramen serve --temporary --topic orders:12           for a test; prints its addresses",
    ),
    (
        "mirror",
        "\
  duramen mirror --from 10.0.0.7:8400 --topic orders --data-dir ./copy",
    ),
    (
        "edge",
        "\
  duramen edge --origin http://127.0.0.1:3000           clients use http://127.0.0.1:8088
  duramen edge --origin https://www.example.com --listen 0.0.0.0:80 --capacity 2GiB
  duramen edge purge '/news?page=2'                     removes it from all edges
  duramen edge ls                                       the contents of the local edge cache",
    ),
    (
        "plugin",
        "\
  duramen plugin list
  duramen plugin doc greeter
  duramen plugin call greeter Ada
  duramen topic alter orders --set plugins=schema       the plugin checks each record of orders",
    ),
    (
        "alerts",
        "\
  duramen alerts
  duramen alerts --all                                  includes resolved alerts",
    ),
    (
        "clients",
        "Examples:
  duramen clients                                       the busiest first
  duramen clients --sort requests --top 5
  duramen clients payments                              a user, client id, address or topic",
    ),
    (
        "produce",
        "\
  duramen produce log 'hello, log'                      one record
  duramen produce log -k ada -H source=web 42           with a key and a header
  tail -F access.log | duramen produce log              each line as it arrives
  duramen produce log -f access.log --compression zstd
  echo 'ada=42' | duramen produce scores --partition key --key-separator =
  duramen produce scores --partition key --tombstones ada   deletes a key of a compacted topic
  duramen produce orders -f orders.csv --input csv --key-field customer
  duramen produce events -f events.jsonl --input jsonl --key-field user.id
  duramen consume orders --format json | duramen produce copy --input records
  duramen produce log -f access.log --addr n1:8400,n2:8400",
    ),
    (
        "get",
        "\
  duramen get users ada                                 the value
  duramen get users ada bob --json                      with partition, offset and version
  duramen get orders 1042 --decode                      Avro, Protobuf and JSON Schema as JSON",
    ),
    (
        "put",
        "\
  duramen put users ada London
  duramen put locks nightly worker-7 --if-absent        only one client succeeds
  duramen put counters hits 42 --if-version 5c1e09aa-3-0-41",
    ),
    (
        "delete",
        "\
  duramen delete users ada
  duramen delete locks nightly --if-version 5c1e09aa-4-0-7",
    ),
    (
        "consume",
        "\
  duramen consume log                                   all records
  duramen consume log -o -10                            the last ten records
  duramen consume log -o end --follow                   only new records; until Ctrl-C
  duramen consume log -o @2h --format '%T %k: %v%n'     since two hours ago, with time and key
  duramen consume log -o @9:00 --until 10:00            one hour of today
  duramen consume log --partition 2 -o 100 -n 5         offsets 100 to 104 of partition 2
  duramen consume orders --group billing --follow       shares the partitions with other members
  duramen consume orders --where-key ada --grep paid    only records with this key and text
  duramen consume orders --decode                       Avro, Protobuf and JSON Schema as JSON
  duramen consume orders --format csv > orders.csv      for a spreadsheet
  duramen consume orders --format csv --columns id,item   fields of JSON values as columns
  duramen consume log --format json | jq .value",
    ),
    (
        "describe",
        "\
  duramen describe                                      the topic log
  duramen describe orders --json",
    ),
    (
        "topic",
        "\
  duramen topic create orders --partitions 6
  duramen topic create clicks --set retention_age=7d --set retention_bytes=10GiB
  duramen topic list
  duramen topic describe orders
  duramen topic alter orders --partitions 12
  duramen topic delete clicks
  duramen topic undelete clicks",
    ),
    (
        "topic compact",
        "\
  duramen topic create users --set cleanup=compact      keeps the newest record of each key
  duramen topic compact users                           removes the older ones now",
    ),
    (
        "topic create",
        "\
  duramen topic create orders --partitions 6
  duramen topic create clicks --replication-factor 1 --set retention_age=7d
  duramen topic create events --set local_retention=1d    older records move to store.url",
    ),
    (
        "group",
        "\
  duramen group list                                    lag, its age, and each group's status
  duramen group describe billing                        members, committed offsets and lag
  duramen group reset billing --topic orders --to start
  duramen group reset billing --undo
  duramen group reset billing --to -100 --dry-run       a hundred records back, in each partition
  duramen group delete billing",
    ),
    (
        "queue",
        "\
  duramen queue namespace create mail
  duramen queue enqueue mail/welcome 'to ada' --priority -1
  duramen queue enqueue mail/digest --delay 1h          each line of standard input
  duramen queue dequeue mail/welcome --wait 30s --ack   prints and acknowledges a message
  duramen queue work mail/welcome -c 4 -- ./send-mail   runs it for each message, four at a time
  duramen queue stats mail
  duramen queue peek mail/welcome --leased              messages in progress; see also --delayed
  duramen queue peek mail/welcome.dead                  messages that failed too often, and why
  duramen queue redrive mail/welcome.dead               requeues them all, or one with --id",
    ),
    (
        "transaction",
        "\
  duramen transaction list                              those that block consumers, with age and client
  duramen transaction describe billing-1                its partitions and groups
  duramen transaction abort billing-1                   aborts it before it times out",
    ),
    (
        "schema",
        "\
  duramen schema add orders-value order.avsc            also .proto and .json
  duramen schema check orders-value order.avsc          exits with 1 if it is not compatible
  duramen schema add orders-value order.proto --reference money.proto=money
  duramen schema show orders-value --version 1
  duramen schema level orders-value --set FULL
  duramen schema import --from http://10.0.0.9:8081     another registry, with its ids",
    ),
    (
        "service",
        "\
  duramen service register web 10.0.0.7:8080            web.service.duramen.; repeat to renew
  duramen service list
  duramen service deregister web 10.0.0.7:8080          before it expires",
    ),
    (
        "fault",
        "\
  duramen fault add produce --error NOT_LEADER_OR_FOLLOWER --times 3
  duramen fault add end-txn --lose-answer               the commit's outcome is unknown
  duramen fault add fetch --delay 2s --topic orders
  duramen fault list
  duramen fault clear",
    ),
    (
        "dns",
        "\
  duramen dns fault add db.example.net. --delay 200ms
  duramen dns fault add . --drop --share 0.3            drops 30% of responses
  duramen dns fault list
  duramen dns fault clear",
    ),
    (
        "cluster",
        "\
  duramen cluster init n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3   certificates and settings
  duramen cluster status
  duramen cluster health --exit-when-healthy            waits until the cluster is healthy
  duramen cluster health --exit-when-healthy --nodes 3   and until it has three nodes
  duramen cluster status --addr n1:8400,n2:8400         uses the first available node
  duramen cluster finish-upgrade                        after the last node's upgrade
  duramen cluster finish-upgrade --dry-run              what its stricter rules would break
  duramen cluster recover --lost n4,n5 --dry-run        the plan after the loss of two disks",
    ),
    (
        "partition",
        "\
  duramen partition move orders/3 --to n1,n2,n4         n1 leads; the balancer leaves it there
  duramen partition moves                               all moves, with their remaining time
  duramen partition check orders                        reads all replicas of a topic now
  duramen partition check --known                       the damage that nodes have found so far
  duramen partition repair orders/3                     replaces its damaged replicas
  duramen partition repair orders/3 --node n2           replaces this replica even if undamaged
  duramen partition repair --all",
    ),
    (
        "node",
        "\
  duramen node list
  duramen node maintenance n2 on                        returns when n2 may be stopped
  duramen node leave n3                                 moves its replicas away, then removes n3
  duramen node replace n3 --by n4                       n3 will not come back: n4 gets its replicas",
    ),
    (
        "acl",
        "\
  duramen acl add root '*' '*'                          root may do everything
  duramen acl add alice 'orders-*' produce,consume
  duramen acl add alice group:shop Read                 reserves the group for alice
  duramen acl explain alice produce orders-eu
  duramen acl on                                        denies anything that no ACL allows",
    ),
    (
        "user",
        "\
  duramen user add alice                                asks for the password
  cat alice.password | duramen user add alice
  duramen acl add alice 'orders-*' produce,consume
  duramen consume orders-eu --user alice --ca ca.pem",
    ),
    (
        "apply",
        "\
  duramen apply -f cluster.yaml --dry-run      print the plan
  duramen apply -f teams/                      all files of a directory
  duramen apply -f teams/ --prune --yes        also delete what the files no longer declare
  duramen apply -f teams/ --prune --check      exit with 3 if the cluster has drifted",
    ),
    (
        "export",
        "\
  duramen export > cluster.yaml
  duramen export 'payments.*' > payments.yaml",
    ),
    (
        "limit",
        "\
  duramen limit set 'payments.*' --topics-max 50 --partitions-max 500
  duramen limit set '*' --replication-factor-min 3
  duramen limit set 'ledger.*' --deletion-protection
  duramen limit list
  duramen limit delete 'payments.*'",
    ),
    (
        "quota",
        "\
  duramen quota set alice --write-bytes 1MiB --read-bytes 4MiB
  duramen quota set --default --write-bytes 10MiB       for each client without its own quota
  duramen quota copies 20MiB                            for new and lagging replicas
  duramen quota list
  duramen quota delete alice",
    ),
    (
        "restore",
        "\
  duramen restore /mnt/backups --data-dir new           then: duramen serve --data-dir new
  duramen restore s3://bucket/duramen --data-dir new --topic orders
  duramen restore /mnt/backups --topic orders --into-cluster
  duramen restore /mnt/backups --data-dir standby --follow
  duramen restore --data-dir standby --finish           then a node can start on it",
    ),
    (
        "recover",
        "\
  duramen recover old --data-dir new                    shows possible data loss, then prompts
  duramen recover n1 n2 n6 --data-dir new               uses the best replica of each partition
  duramen recover old --data-dir new --store s3://bucket/tier --yes",
    ),
    (
        "backup",
        "\
  duramen backup create /mnt/backups --keep 7           stores only what is new
  duramen backup create s3://bucket/duramen             with keys in AWS_* variables
  duramen backup create /mnt/backups --every 30s --keep 20
  duramen backup create move --from-kafka kafka:9092    keeps Kafka's offsets
  duramen backup list /mnt/backups --topic orders
  duramen backup verify /mnt/backups                    reads the newest backup in full",
    ),
    (
        "token",
        "\
  duramen token keys --new token-key.json
  duramen token keys --public token-key.json > token-keys.json
  duramen serve --token-keys-file token-keys.json
  duramen token new --subject alice --ttl 12h --key token-key.json > alice.token
  duramen consume log --token-file alice.token",
    ),
    (
        "audit",
        "\
  duramen audit tail -n 50
  duramen audit verify --data-dir ./duramen-data
  duramen audit tail --cluster                          entries from all nodes",
    ),
    (
        "man",
        "\
  duramen man ~/.local/share/man/man1                   then: man duramen-produce",
    ),
    (
        "health",
        "\
  duramen health --addr 127.0.0.1:8400",
    ),
    (
        "getservers",
        "\
  duramen getservers --addr 127.0.0.1:8400",
    ),
    (
        "ps",
        "\
  duramen ps                                            every actor of the node
  duramen ps log/0                                      only those of one partition
  duramen ps --json | jq -r '.places[].path'",
    ),
    (
        "top",
        "\
  duramen top                                           the busiest actors, every second
  duramen top partitions --interval 200ms -n 10",
    ),
    (
        "tap",
        "\
  duramen tap log/0 -n 20                               the next 20 messages of a partition
  duramen tap '**' --slower-than 5ms                    every slow message
  duramen tap log/0 --sequence                          one client's request as a diagram
  duramen tap 'partitions/orders/**' --addr n1:8400,n2:8400,n3:8400",
    ),
    (
        "explain",
        "\
  duramen explain node                                  the most serious problem first
  duramen explain partition orders/3
  duramen explain group billing                         whether a consumer group is stuck or too slow
  duramen explain actor log/0/raft",
    ),
    (
        "actor",
        "\
  duramen actor restart log/0
  duramen actor quarantine log/0 --reason 'the disk is being moved'
  duramen actor release log/0",
    ),
    (
        "log",
        "\
  duramen log show
  duramen log set 'info,partitions/*/log:debug'
  duramen log set info",
    ),
    (
        "crash",
        "\
  duramen crash list
  duramen crash show                                    the latest
  duramen crash list --data-dir /var/lib/duramen",
    ),
    (
        "segment",
        "\
  duramen segment verify duramen-data
  duramen segment dump duramen-data --records",
    ),
    (
        "config",
        "\
  duramen config sample > node.toml                     every setting with its default
  duramen config check node.toml
  duramen config show --origin                          the values in use here, and where they come from",
    ),
    (
        "bench",
        "\
  duramen bench                                         throughput and latency of a new node
  duramen bench steady --partitions 12,100              end-to-end latency at 10,000 records/s
  duramen bench recovery                                the time to the first read after kill -9
  duramen bench --rpc-addr 127.0.0.1:8400               a running node",
    ),
    (
        "mcp",
        "\
  duramen mcp                                           started by an MCP client; read-only tools
  duramen mcp --addr n1:8400,n2:8400 --user agent --password-file agent.password
  duramen mcp --allow-changes --data-dir /var/lib/duramen   also with this node's crash reports",
    ),
    (
        "completions",
        "\
  duramen completions bash > /etc/bash_completion.d/duramen",
    ),
];

/// Adds the examples to the help of the command and of all its subcommands.
pub fn add_examples(command: Command) -> Command {
    EXAMPLES.iter().fold(command, |command, (words, examples)| {
        let words: Vec<&str> = words.split_whitespace().collect();
        add_examples_at(command, &words, examples)
    })
}

fn add_examples_at(command: Command, words: &[&str], examples: &str) -> Command {
    match words {
        [] => {
            let before = command.get_after_help().map(|text| format!("{text}\n\n"));
            let text = format!("{}Examples:\n  {examples}", before.unwrap_or_default());
            command.after_help(text)
        }
        // The subcommand may be missing, because the reduced parser for `duramen serve` has no other commands.
        [word, rest @ ..] if command.find_subcommand(word).is_some() => {
            command.mut_subcommand(word, |below| add_examples_at(below, rest, examples))
        }
        _ => command,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::CommandFactory;

    /// Returns the arguments of each `duramen` command in a text, split as a shell would split them.
    fn lines(examples: &str) -> Vec<Vec<String>> {
        let joined = examples.replace("\\\n", " ");
        let is_command = |line: &&str| line.starts_with("  ") && !line.starts_with("      ");
        let of_duramen = joined.lines().filter(is_command).filter_map(|line| {
            let line = line.split(" | ").find(|part| part.trim().starts_with("duramen"))?;
            // Strip the example's explanation, which follows after three or more spaces.
            let line = line.trim().split("   ").next()?.split(" > ").next()?.to_owned();
            Some(words(&line))
        });
        of_duramen.collect()
    }

    fn words(line: &str) -> Vec<String> {
        let mut words = vec![String::new()];
        let mut is_quoted = false;
        for c in line.chars() {
            match c {
                '\'' => is_quoted = !is_quoted,
                ' ' if !is_quoted => words.push(String::new()),
                c => words.last_mut().unwrap().push(c),
            }
        }
        words.retain(|word| !word.is_empty());
        words
    }

    #[test]
    fn every_example_in_the_help_is_a_line_that_can_be_typed() {
        for (command, examples) in EXAMPLES {
            let lines = lines(&format!("  {examples}"));
            assert!(!lines.is_empty(), "{command}");
            for line in lines {
                let read = Cli::command().try_get_matches_from(&line);
                assert!(read.is_ok(), "{line:?}: {}", read.unwrap_err());
            }
        }
    }

    #[test]
    fn the_help_of_every_command_shows_examples() {
        let command = add_examples(Cli::command());
        let help = |command: &Command| command.get_after_help().unwrap().to_string();
        assert!(help(&command).contains("Exit codes:"), "what was there before stays");
        for below in command.get_subcommands() {
            // `version` needs no example, and `tls` has its own.
            if !["version", "tls"].contains(&below.get_name()) {
                assert!(help(below).contains("Examples:\n  "), "{}", below.get_name());
            }
        }
    }
}
