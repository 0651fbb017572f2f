// Listeners that keep what a node sends to other nodes.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Forwards connections to an address, and keeps what is sent there.
pub fn wiretap(to: SocketAddr) -> (SocketAddr, Arc<Mutex<Vec<u8>>>) {
    let heard = Arc::<Mutex<Vec<u8>>>::default();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let kept = Arc::clone(&heard);
    std::thread::spawn(move || {
        for from in listener.incoming().flatten() {
            let Ok(there) = TcpStream::connect(to) else { continue };
            let mut back = from.try_clone().unwrap();
            let mut answers = there.try_clone().unwrap();
            std::thread::spawn(move || std::io::copy(&mut answers, &mut back));
            let kept = Arc::clone(&kept);
            std::thread::spawn(move || pass_on(from, there, &kept));
        }
    });
    (address, heard)
}

fn pass_on(mut from: TcpStream, mut there: TcpStream, kept: &Mutex<Vec<u8>>) {
    let mut part = [0; 16 << 10];
    while let Ok(read @ 1..) = from.read(&mut part) {
        kept.lock().unwrap().extend(&part[..read]);
        if there.write_all(&part[..read]).is_err() {
            return;
        }
    }
}

/// Poses as a node that gossips, and keeps what it receives over UDP and TCP.
pub fn gossiper() -> (SocketAddr, Arc<Mutex<Vec<u8>>>) {
    let heard = Arc::<Mutex<Vec<u8>>>::default();
    let (tcp, udp) = loop {
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        if let Ok(udp) = UdpSocket::bind(tcp.local_addr().unwrap()) {
            break (tcp, udp);
        }
    };
    let address = tcp.local_addr().unwrap();
    let kept = Arc::clone(&heard);
    std::thread::spawn(move || {
        let mut part = [0; 64 << 10];
        while let Ok((read, _)) = udp.recv_from(&mut part) {
            kept.lock().unwrap().extend(&part[..read]);
        }
    });
    let kept = Arc::clone(&heard);
    std::thread::spawn(move || {
        for mut stream in tcp.incoming().flatten() {
            stream.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
            let mut part = [0; 16 << 10];
            while let Ok(read @ 1..) = stream.read(&mut part) {
                kept.lock().unwrap().extend(&part[..read]);
            }
        }
    });
    (address, heard)
}
