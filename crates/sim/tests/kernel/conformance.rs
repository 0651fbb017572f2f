// Programs that must behave alike on the real and on the simulated kernel.

use crate::millis;
use duramen_sim::{LatencyAndFaultConfig, launched_seed, set_timing, simulate};
use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream, UdpSocket};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, mpsc};
use std::thread;
use std::time::Instant;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

fn on_both_kernels(program: fn()) {
    if launched_seed().is_none() {
        program();
    }
    simulate(move || {
        set_timing(LatencyAndFaultConfig {
            switch_one_in: 2,
            stall_one_in: 50,
            split_one_in: 2,
            ..LatencyAndFaultConfig::default()
        });
        program();
    });
}

fn connection() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (server, from) = listener.accept().unwrap();
    assert_eq!(from, client.local_addr().unwrap());
    assert_eq!(client.peer_addr().unwrap(), server.local_addr().unwrap());
    (client, server)
}

/// Returns a payload that is too large to fit into a TCP connection's socket buffers.
fn many_bytes() -> Vec<u8> {
    (0..=250).collect::<Vec<u8>>().repeat(40_000)
}

#[test]
fn threads_take_turns_at_a_condition_variable() {
    on_both_kernels(|| {
        let count = Mutex::new(0);
        let changed = Condvar::new();
        thread::scope(|scope| {
            for own in 0..3 {
                let count = &count;
                let changed = &changed;
                scope.spawn(move || {
                    for _ in 0..50 {
                        *changed.wait_while(count.lock().unwrap(), |it| *it % 3 != own).unwrap() +=
                            1;
                        changed.notify_all();
                    }
                });
            }
        });
        assert_eq!(*count.lock().unwrap(), 150);
    });
}

#[test]
fn a_join_returns_the_panic_and_follows_the_destructors() {
    static HAS_RUN: AtomicBool = AtomicBool::new(false);
    struct SlowDrop;
    impl Drop for SlowDrop {
        fn drop(&mut self) {
            thread::sleep(millis(20));
            HAS_RUN.store(true, Ordering::SeqCst);
        }
    }
    thread_local!(static SLOW: SlowDrop = const { SlowDrop });
    on_both_kernels(|| {
        assert!(thread::spawn(|| SLOW.with(|_| panic!("on purpose"))).join().is_err());
        assert!(HAS_RUN.load(Ordering::SeqCst));
    });
}

#[test]
fn no_timeout_is_early() {
    on_both_kernels(|| {
        let start = Instant::now();
        thread::sleep(millis(10));
        assert!(start.elapsed() >= millis(10));
        let (_sender, receiver) = mpsc::channel::<()>();
        assert_eq!(receiver.recv_timeout(millis(10)), Err(mpsc::RecvTimeoutError::Timeout));
        assert!(start.elapsed() >= millis(20));
        let (mut client, _server) = connection();
        client.set_read_timeout(Some(millis(30))).unwrap();
        assert_eq!(client.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
        // Allow the timeout to expire up to 10 ms early, because Linux counts it in timer ticks of up to that length.
        assert!(start.elapsed() >= millis(40));
    });
}

#[test]
fn a_half_closed_connection_carries_all_bytes_and_an_answer() {
    on_both_kernels(|| {
        let (mut client, mut server) = connection();
        let reader = thread::spawn(move || {
            let mut first = [9];
            let mut all = Vec::new();
            assert_eq!((server.peek(&mut first).unwrap(), first), (1, [0]));
            server.read_to_end(&mut all).unwrap();
            assert!(all == many_bytes());
            server.write_all(b"thanks").unwrap();
        });
        client.write_all(&many_bytes()).unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        assert_eq!(client.write(b"more").unwrap_err().kind(), ErrorKind::BrokenPipe);
        assert_eq!(std::io::read_to_string(client).unwrap(), "thanks");
        reader.join().unwrap();
    });
}

#[test]
fn closing_with_unread_bytes_resets_the_connection() {
    on_both_kernels(|| {
        let (mut client, server) = connection();
        client.write_all(b"x").unwrap();
        server.peek(&mut [0]).unwrap();
        drop(server);
        assert_eq!(client.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
        assert_eq!(client.write(b"x").unwrap_err().kind(), ErrorKind::BrokenPipe);
    });
}

#[test]
fn a_port_has_one_holder_and_refuses_until_it_listens() {
    on_both_kernels(|| {
        let socket =
            socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
        socket.bind(&std::net::SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        let address = socket.local_addr().unwrap().as_socket().unwrap();
        assert_eq!(TcpListener::bind(address).unwrap_err().kind(), ErrorKind::AddrInUse);
        let patiently = || TcpStream::connect_timeout(&address, millis(60_000));
        for refused in [TcpStream::connect(address), patiently()] {
            assert_eq!(refused.unwrap_err().kind(), ErrorKind::ConnectionRefused);
        }
        socket.listen(1).unwrap();
        patiently().unwrap();
    });
}

#[test]
fn a_datagram_names_its_sender_and_is_cut_to_the_buffer() {
    on_both_kernels(|| {
        let [one, other] = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        one.send_to(b"hello", other.local_addr().unwrap()).unwrap();
        let mut buffer = [0; 4];
        assert_eq!(other.recv_from(&mut buffer).unwrap(), (4, one.local_addr().unwrap()));
        assert_eq!(&buffer, b"hell");
        other.set_nonblocking(true).unwrap();
        assert_eq!(other.recv(&mut buffer).unwrap_err().kind(), ErrorKind::WouldBlock);
    });
}

#[test]
fn tokio_echoes_and_is_woken_by_timers_and_other_threads() {
    on_both_kernels(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let mut client = tokio::net::TcpStream::connect(address).await.unwrap();
            let (mut server, _) = listener.accept().await.unwrap();
            let sent = many_bytes();
            let mut echoed = Vec::new();
            let (mut input, mut output) = client.split();
            let echo = async move {
                let (mut input, mut output) = server.split();
                tokio::io::copy(&mut input, &mut output).await
            };
            let send = async { output.write_all(&sent).await.and(output.shutdown().await) };
            tokio::try_join!(echo, send, input.read_to_end(&mut echoed)).unwrap();
            assert!(echoed == sent);
            tokio::time::sleep(millis(5)).await;
            tokio::task::spawn_blocking(|| thread::sleep(millis(5))).await.unwrap();
        });
    });
}

#[test]
fn files_are_written_renamed_listed_locked_and_removed() {
    on_both_kernels(|| {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        fs::create_dir(path("inner")).unwrap();
        fs::write(path("inner/old"), "content").unwrap();
        fs::rename(path("inner/old"), path("new")).unwrap();
        let file = File::options().write(true).open(path("new")).unwrap();
        file.write_all_at(b"C", 0).unwrap();
        file.sync_all().unwrap();
        fs::copy(path("new").canonicalize().unwrap(), path("inner/copy")).unwrap();
        assert_eq!(fs::read_to_string(path("inner/copy")).unwrap(), "Content");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
        file.try_lock().unwrap();
        assert!(File::open(path("new")).unwrap().try_lock().is_err());
        fs::remove_dir_all(path("inner")).unwrap();
        assert_eq!(File::open(path("inner/copy")).unwrap_err().kind(), ErrorKind::NotFound);
    });
}
