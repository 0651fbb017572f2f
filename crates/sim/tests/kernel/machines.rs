// Tests how peers see a machine that is killed, paused, partitioned or powered off.

use crate::millis;
use duramen_sim::{
    DelayedTrafficDirection, InjectedTcpDelayGuard, Machine, PowerCutDataLoss, elapsed, simulate,
};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::num::NonZeroU64;
use std::sync::mpsc;
use std::thread;
use std::time::SystemTime;

const SERVER: Machine = Machine::new(1);

fn start_echo_server() {
    let (listens, listening) = mpsc::channel();
    SERVER.spawn(move || {
        let listener = TcpListener::bind("0.0.0.0:7").unwrap();
        listens.send(()).unwrap();
        for stream in listener.incoming().map(Result::unwrap) {
            thread::spawn(move || {
                let mut byte = [0];
                while (&stream)
                    .read_exact(&mut byte)
                    .and_then(|()| (&stream).write_all(&byte))
                    .is_ok()
                {}
            });
        }
    });
    listening.recv().unwrap();
}

fn connect() -> TcpStream {
    let mut stream = TcpStream::connect((SERVER.address(), 7)).unwrap();
    stream.set_read_timeout(Some(millis(60_000))).unwrap();
    stream.write_all(b"a").unwrap();
    assert_eq!(read(&stream), Ok(b"a".to_vec()));
    stream
}

fn read(mut stream: &TcpStream) -> Result<Vec<u8>, ErrorKind> {
    let mut byte = [0];
    stream.read(&mut byte).map(|count| byte[..count].to_vec()).map_err(|error| error.kind())
}

fn kind<T>(outcome: io::Result<T>) -> Option<ErrorKind> {
    outcome.err().map(|error| error.kind())
}

#[test]
fn a_kill_closes_connections_and_frees_the_port() {
    simulate(|| {
        start_echo_server();
        let stream = connect();
        SERVER.kill();
        assert_eq!(read(&stream), Ok(Vec::new()));
        assert_eq!(
            kind(TcpStream::connect((SERVER.address(), 7))),
            Some(ErrorKind::ConnectionRefused)
        );
        start_echo_server();
        connect();
    });
}

#[test]
fn a_power_cut_is_silent_until_the_machine_is_back() {
    simulate(|| {
        start_echo_server();
        let mut stream = connect();
        SERVER.cut_power(PowerCutDataLoss::Lost);
        stream.write_all(b"b").unwrap();
        assert_eq!(read(&stream), Err(ErrorKind::WouldBlock));
        start_echo_server();
        assert_eq!(read(&stream), Err(ErrorKind::ConnectionReset));
    });
}

#[test]
fn keep_alive_finds_a_silent_peer() {
    simulate(|| {
        start_echo_server();
        let stream = connect();
        let probes =
            socket2::TcpKeepalive::new().with_time(millis(5000)).with_interval(millis(1000));
        socket2::SockRef::from(&stream).set_tcp_keepalive(&probes).unwrap();
        assert_eq!(read(&stream), Err(ErrorKind::WouldBlock));
        SERVER.cut_power(PowerCutDataLoss::Lost);
        let start = elapsed();
        assert_eq!(read(&stream), Err(ErrorKind::TimedOut));
        assert!((9..=14).contains(&(elapsed() - start).as_secs()));
    });
}

#[test]
fn a_pause_or_a_cut_in_either_direction_only_delays_bytes() {
    simulate(|| {
        start_echo_server();
        let mut stream = connect();
        let faults: [fn(bool); 3] = [
            |is_on| if is_on { SERVER.pause() } else { SERVER.resume() },
            |is_on| SERVER.set_cut(Machine::TEST, is_on),
            |is_on| Machine::TEST.set_cut(SERVER, is_on),
        ];
        for set_fault in faults {
            set_fault(true);
            stream.write_all(b"b").unwrap();
            assert_eq!(read(&stream), Err(ErrorKind::WouldBlock));
            set_fault(false);
            assert_eq!(read(&stream), Ok(b"b".to_vec()));
        }
        SERVER.reset_connections();
        assert_eq!(read(&stream), Err(ErrorKind::ConnectionReset));
    });
}

#[test]
fn a_cut_loses_datagrams() {
    simulate(|| {
        let socket = UdpSocket::bind("0.0.0.0:9").unwrap();
        for (is_cut, byte) in [(true, 1), (false, 2)] {
            SERVER.set_cut(Machine::TEST, is_cut);
            let send = move || {
                UdpSocket::bind("0.0.0.0:0")?.send_to(&[byte], (Machine::TEST.address(), 9))
            };
            SERVER.spawn(send).join().unwrap().unwrap();
            thread::sleep(millis(1000));
        }
        let mut byte = [0];
        assert_eq!(socket.recv_from(&mut byte).unwrap().1.ip(), SERVER.address());
        assert_eq!(byte, [2]);
    });
}

#[test]
fn a_machine_has_its_own_localhost_and_wall_clock() {
    simulate(|| {
        start_echo_server();
        assert_eq!(kind(TcpStream::connect("127.0.0.1:7")), Some(ErrorKind::ConnectionRefused));
        assert_eq!(
            kind(TcpListener::bind((SERVER.address(), 8))),
            Some(ErrorKind::AddrNotAvailable)
        );
        SERVER.set_clock_offset(-5000);
        let there = SERVER.spawn(SystemTime::now).join().unwrap();
        assert_eq!(there.elapsed().unwrap().as_secs(), 5);
    });
}

/// Sends a byte from another machine to the server, and returns what comes back.
fn ask_from_another_machine(byte: u8) -> thread::JoinHandle<Result<Vec<u8>, ErrorKind>> {
    Machine::new(2).spawn(move || {
        let mut stream = connect();
        stream.write_all(&[byte]).unwrap();
        read(&stream)
    })
}

#[test]
fn a_delayed_answer_arrives_when_the_delay_ends() {
    simulate(|| {
        start_echo_server();
        let delay = InjectedTcpDelayGuard::new(b"x".to_vec(), DelayedTrafficDirection::Response);
        assert_eq!(ask_from_another_machine(b'y').join().unwrap(), Ok(b"y".to_vec()));
        assert!(!delay.is_holding());
        let asking = ask_from_another_machine(b'x');
        thread::sleep(millis(5_000));
        assert!(delay.is_holding() && !asking.is_finished());
        drop(delay);
        assert_eq!(asking.join().unwrap(), Ok(b"x".to_vec()));
    });
}

#[test]
fn a_delayed_request_arrives_after_its_sender_has_lost_the_connection() {
    simulate(|| {
        let server = SERVER.spawn(|| {
            let (stream, _) = TcpListener::bind("0.0.0.0:7").unwrap().accept().unwrap();
            (&stream).write_all(&read(&stream).unwrap()).unwrap();
            read(&stream)
        });
        thread::sleep(millis(100));
        let delay = InjectedTcpDelayGuard::new(b"x".to_vec(), DelayedTrafficDirection::Request);
        assert_eq!(ask_from_another_machine(b'x').join().unwrap(), Err(ErrorKind::ConnectionReset));
        thread::sleep(millis(5_000));
        assert!(delay.is_holding() && !server.is_finished());
        drop(delay);
        assert_eq!(server.join().unwrap(), Ok(b"x".to_vec()));
    });
}

#[test]
fn a_slow_link_delays_one_direction() {
    simulate(|| {
        start_echo_server();
        let mut stream = connect();
        SERVER.set_link_delay(Machine::TEST, millis(300));
        let sent_at = elapsed();
        stream.write_all(b"b").unwrap();
        assert_eq!(read(&stream), Ok(b"b".to_vec()));
        assert!((millis(300)..millis(310)).contains(&(elapsed() - sent_at)));
    });
}

#[test]
fn connections_share_the_bandwidth_and_have_bounded_buffers() {
    simulate(|| {
        start_echo_server();
        let mut echo = connect();
        let listener = TcpListener::bind("0.0.0.0:8").unwrap();
        SERVER.set_bandwidth(Machine::TEST, NonZeroU64::new(8_000_000));
        let start = elapsed();
        let payload = || b"0123456".repeat(70_000);
        let transfers = [(); 2].map(|()| {
            let sender = SERVER.spawn(move || {
                let mut stream = TcpStream::connect((Machine::TEST.address(), 8)).unwrap();
                stream.write_all(&payload()).unwrap();
                elapsed() - start
            });
            let (mut stream, _) = listener.accept().unwrap();
            let receiver = thread::spawn(move || {
                let mut received = Vec::new();
                stream.read_to_end(&mut received).unwrap();
                assert!(received == payload());
                elapsed() - start
            });
            (sender, receiver)
        });
        thread::sleep(millis(200));
        let sent_at = elapsed();
        echo.write_all(b"b").unwrap();
        assert_eq!(read(&echo), Ok(b"b".to_vec()));
        assert!((millis(20)..millis(50)).contains(&(elapsed() - sent_at)));
        for (sender, receiver) in transfers {
            assert!(sender.join().unwrap() > millis(400), "a full buffer blocks the sender");
            assert!((millis(950)..millis(1100)).contains(&receiver.join().unwrap()));
        }
    });
}

#[test]
fn a_full_link_drops_datagrams() {
    simulate(|| {
        let socket = UdpSocket::bind("0.0.0.0:9").unwrap();
        socket.set_read_timeout(Some(millis(1000))).unwrap();
        SERVER.set_bandwidth(Machine::TEST, NonZeroU64::new(1_000_000));
        SERVER.spawn(|| {
            let sender = UdpSocket::bind("0.0.0.0:0").unwrap();
            for _ in 0..50 {
                sender.send_to(&[0; 1200], (Machine::TEST.address(), 9)).unwrap();
            }
        });
        let received = std::iter::from_fn(|| socket.recv_from(&mut [0; 1200]).ok()).count();
        assert!((10..=12).contains(&received), "{received}");
    });
}
