//! `duramen queue work` makes any program a worker, and leaves no process behind.

use crate::harness::binary::{Binary, EXE, run};
use crate::harness::process::Process;
use duramen::testing::{block_on, until, until_ok};
use duramen_client::wire::pb::duramen::v1 as pb;
use pb::queue_client::QueueClient;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use tempfile::TempDir;
use tonic::transport::Channel;

/// Starts a process that never ends by itself, and prints its id.
const LEAVE_CHILD: &str = "sleep 600 & echo child $! >&2";

/// A node with the namespace `jobs`, and the directory in which workers run.
struct Jobs {
    node: Binary,
    client: QueueClient<Channel>,
    dir: TempDir,
}

impl Jobs {
    fn start() -> Self {
        Self::with_shards(1)
    }

    fn with_shards(shards: u32) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let node = Binary::start(&dir.path().join("data"));
        let mut client = block_on(QueueClient::connect(format!("http://{}", node.rpc))).unwrap();
        let request = pb::CreateNamespaceRequest { name: "jobs".into(), shards };
        until_ok("the namespace exists", || block_on(client.create_namespace(request.clone())));
        let jobs = Self { node, client, dir };
        jobs.peek("q");
        jobs
    }

    /// Adds a message that has one attempt, and returns its id.
    fn enqueue(&self, payload: &[u8], metadata: &[u8]) -> String {
        let payload = payload.to_vec().into();
        let metadata = metadata.to_vec().into();
        let queue = "q".into();
        let attempts_max = 1;
        let message =
            pb::QueueMessage { queue, payload, metadata, attempts_max, ..Default::default() };
        let request = pb::EnqueueRequest { namespace: "jobs".into(), messages: vec![message] };
        block_on(self.client.clone().enqueue(request)).unwrap().into_inner().messages.remove(0).id
    }

    fn peek(&self, queue: &str) -> Vec<pb::DeliveredMessage> {
        let request =
            pb::PeekQueueRequest { namespace: "jobs".into(), queue: queue.into(), limit: 9 };
        let peek = || block_on(self.client.clone().peek_queue(request.clone()));
        until_ok("the queue answers", peek).into_inner().messages
    }

    /// The error of the first dead letter, once there is one.
    fn error(&self) -> String {
        let first = || self.peek("q.dead").into_iter().next().ok_or("none");
        until_ok("a dead letter", first).dead.unwrap().error
    }

    fn queues(&self) -> Vec<pb::QueueStatus> {
        let request = pb::DescribeQueuesRequest { namespace: "jobs".into() };
        block_on(self.client.clone().describe_queues(request)).unwrap().into_inner().queues
    }

    fn until_empty(&self) {
        until("all are done", || self.queues().iter().all(|q| q.ready + q.leased + q.delayed == 0));
    }

    fn work(&self, flags: &[&str], program: &[&str]) -> Process {
        self.work_by(Command::new(EXE), flags, program)
    }

    /// `command` ends with this program's path.
    fn work_by(&self, mut command: Command, flags: &[&str], program: &[&str]) -> Process {
        command.args(["queue", "work", "jobs/q", "--addr", &self.node.rpc]).args(flags);
        command.arg("--").args(program).current_dir(self.dir.path()).stdin(Stdio::null());
        Process::spawn(command.stderr(File::create(self.dir.path().join("stderr")).unwrap()))
    }

    fn read(&self, file: &str) -> Vec<u8> {
        fs::read(self.dir.path().join(file)).unwrap()
    }

    /// Waits for a line of the worker's standard error with this text, and returns the rest of the line.
    fn until_said(&self, text: &str) -> String {
        until_ok(text, || {
            let said = String::from_utf8(self.read("stderr")).unwrap();
            let rest = said.split_once(text).and_then(|(_, rest)| rest.split_once('\n'));
            rest.map(|(rest, _)| rest.to_owned()).ok_or(said.clone())
        })
    }

    fn until_child_ends(&self) {
        let stat = format!("/proc/{}/stat", self.until_said("child "));
        until("the child ends", || fs::read_to_string(&stat).map_or(true, |it| it.contains(") Z")));
    }
}

#[test]
fn commands_get_their_messages_and_run_at_the_same_time() {
    let jobs = Jobs::start();
    let large: Vec<u8> = (0..=255).cycle().take(1 << 20).collect();
    let first = jobs.enqueue(&large, b"tenant 7");
    let second = jobs.enqueue(b"", b"a\0b");
    let script = r#"id=$DURAMEN_MESSAGE_ID; cat >$id.in
        { echo $DURAMEN_MESSAGE_ATTEMPT "$1" ${DURAMEN_MESSAGE_METADATA-unset}
          cat ${DURAMEN_MESSAGE_METADATA_FILE-}; } >$id.env
        until [ $(ls *.in | wc -l) = 2 ]; do sleep 0.05; done"#;
    let worker = jobs.work(&["--concurrency", "2"], &["sh", "-c", script, "sh", "$HOME *"]);
    jobs.until_empty();
    assert!(jobs.read(&format!("{first}.in")) == large);
    assert_eq!(jobs.read(&format!("{first}.env")), b"1 $HOME * tenant 7\n");
    assert_eq!(jobs.read(&format!("{second}.env")), b"1 $HOME * unset\na\0b");
    assert!(worker.stop("TERM").success());
}

#[test]
fn a_worker_starts_at_an_empty_queue_while_a_shard_is_away() {
    let jobs = Jobs::with_shards(2);
    assert!(
        run(&["actor", "quarantine", "jobs/1", "--addr", &jobs.node.rpc], b"").status.success()
    );
    let peek = pb::PeekQueueRequest { namespace: "jobs".into(), queue: "q".into(), limit: 1 };
    until("the shard is away", || block_on(jobs.client.clone().peek_queue(peek.clone())).is_err());
    let worker = jobs.work(&[], &["sh", "-c", "echo got $DURAMEN_MESSAGE_ID >&2"]);
    jobs.until_said("working on");
    let id = jobs.enqueue(b"", b"");
    assert_eq!(jobs.until_said("got "), id);
    assert!(worker.stop("TERM").success());
}

#[test]
fn a_failure_stores_the_exit_code_and_the_end_of_standard_error() {
    let jobs = Jobs::start();
    // It is not read, and does not fit into a pipe.
    jobs.enqueue(&vec![0; 1 << 20], b"");
    let script = format!("{LEAVE_CHILD}; seq 50000 >&2; echo no such user >&2; exit 3");
    let _worker = jobs.work(&[], &["sh", "-c", &script]);
    let error = jobs.error();
    assert!(error.starts_with("exit code 3: ") && error.ends_with("no such user"), "{error}");
    jobs.until_child_ends();
}

#[test]
fn a_command_fails_at_its_time_limit_whatever_its_exit_code() {
    let jobs = Jobs::start();
    jobs.enqueue(b"", b"");
    let _worker = jobs.work(&["--timeout", "1s"], &["sh", "-c", "trap 'exit 0' TERM; sleep 600"]);
    assert!(jobs.error().starts_with("timed out after 1s"));
}

#[test]
fn a_program_behind_a_shell_has_time_to_clean_up() {
    let jobs = Jobs::start();
    jobs.enqueue(b"", b"");
    // It cleans up only after the outer shell is gone.
    let job = r#"trap 'while kill -0 $PPID 2>/dev/null; do sleep 0.05; done; sleep 0.2
        echo cleaned >&2; exit' TERM; sleep 600 & wait"#;
    let _worker = jobs.work(&["--timeout", "2s"], &["sh", "-c", "sh -c \"$0\"; echo done", job]);
    let error = jobs.error();
    assert!(error.starts_with("timed out") && error.ends_with("cleaned"), "{error}");
}

#[test]
fn a_worker_that_inherits_orphans_leaves_no_zombies() {
    let jobs = Jobs::start();
    jobs.enqueue(b"", b"");
    // A subreaper inherits orphans as a container's first process does, and needs no privileges.
    let mut command = Command::new(EXE);
    let adopt = || Ok(rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?);
    // SAFETY: it only makes system calls.
    unsafe { std::os::unix::process::CommandExt::pre_exec(&mut command, adopt) };
    let _worker = jobs.work_by(command, &[], &["sh", "-c", LEAVE_CHILD]);
    let process = format!("/proc/{}", jobs.until_said("child "));
    until("the orphan is collected", || !fs::exists(&process).unwrap_or(true));
}

#[test]
fn a_worker_whose_output_is_closed_stops_and_uses_no_attempt() {
    let jobs = Jobs::start();
    jobs.enqueue(b"first\n", b"");
    let mut command = Command::new(EXE);
    command.stdout(Stdio::piped());
    let mut worker = jobs.work_by(command, &["--concurrency", "2"], &["cat"]);
    assert_eq!(BufReader::new(worker.stdout()).lines().next().unwrap().unwrap(), "first");
    for _ in 0..3 {
        jobs.enqueue(b"unread\n", b"");
    }
    assert!(worker.wait().success());
    jobs.until_said("standard output is closed");
    assert_eq!(jobs.peek("q").iter().map(|it| it.attempt).collect::<Vec<_>>(), [0, 0, 0]);
}

#[test]
fn a_command_that_cannot_start_ends_the_worker_and_uses_no_attempt() {
    let jobs = Jobs::start();
    assert_eq!(jobs.work(&[], &["echo hello"]).wait().code(), Some(64));
    jobs.until_said("sh -c");
    // Only a start shows that its interpreter is missing.
    let script = jobs.dir.path().join("job");
    fs::write(&script, "#!/no/such/interpreter\n").unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    for _ in 0..3 {
        jobs.enqueue(b"", b"");
    }
    assert_eq!(jobs.work(&["--concurrency", "2"], &["./job"]).wait().code(), Some(64));
    jobs.until_said("cannot start ./job");
    assert_eq!(jobs.peek("q").iter().map(|it| it.attempt).collect::<Vec<_>>(), [0, 0, 0]);
}

#[test]
fn after_the_first_signal_a_command_keeps_its_lease_and_finishes() {
    let jobs = Jobs::start();
    let id = jobs.enqueue(b"", b"");
    let script = "echo began >&2; until [ -e go ]; do sleep 0.05; done";
    let mut worker = jobs.work(&["--lease", "6s"], &["sh", "-c", script]);
    jobs.until_said("began");
    worker.signal("TERM");
    jobs.until_said("SIGTERM");
    let next = jobs.enqueue(b"", b"");
    let lease_end = || {
        let request = pb::MessageRequest { id: id.clone(), ..Default::default() };
        block_on(jobs.client.clone().get_message(request)).unwrap().get_ref().lease_ends_ms
    };
    let before = lease_end();
    until("the lease is extended", || lease_end() > before);
    fs::write(jobs.dir.path().join("go"), "").unwrap();
    assert!(worker.wait().success());
    assert_eq!(jobs.peek("q").into_iter().map(|it| it.id).collect::<Vec<_>>(), [next]);
    assert_eq!(jobs.queues().iter().map(|q| q.ready + q.leased).sum::<u64>(), 1);
}

#[test]
fn no_process_outlives_a_second_signal_or_a_killed_worker() {
    let jobs = Jobs::start();
    let script = format!("trap '' TERM; {LEAVE_CHILD}; wait");
    jobs.enqueue(b"", b"");
    let worker = jobs.work(&[], &["sh", "-c", &script]);
    jobs.until_said("child ");
    worker.signal("INT");
    jobs.until_said("SIGINT");
    assert_eq!(worker.stop("TERM").code(), Some(143));
    jobs.until_child_ends();
    assert!(jobs.error().contains("the worker was stopped"));

    jobs.enqueue(b"", b"");
    let worker = jobs.work(&[], &["sh", "-c", &script]);
    jobs.until_said("child ");
    worker.kill();
    jobs.until_child_ends();
}
