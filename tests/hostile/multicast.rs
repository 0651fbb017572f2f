//! Attacks on the search for nodes by multicast. Anyone on the network can announce
//! addresses where nothing listens, or where a node never answers.

use crate::Deadline;
use crate::mutate::{mutated, random};
use crate::node::Target;
use duramen::testing::{Chance, eventually};
use socket2::{Domain, Socket, Type};
use std::io::Result;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::sync::{PoisonError, RwLock};
use std::time::{Duration, Instant};

/// Packets of one round.
const BURST: u64 = 200;
/// How long the node is called to a silent address, while the other attacks pause …
const CALLED: Duration = Duration::from_secs(20);
/// … and how long its connection there stays unanswered: longer than it waits.
const HOLD: Duration = Duration::from_secs(4);
const PAUSE: Duration = Duration::from_millis(50);
/// How long to try until the node receives a packet.
const HEARD_WITHIN: Duration = Duration::from_secs(5);

/// Locked for writing while announcements must not be drowned out by other attacks.
static QUIET: RwLock<()> = RwLock::new(());

/// Makes the packet that is sent from an address.
type Say = fn(&Target, Ipv4Addr, &mut Chance) -> Vec<u8>;

const SAID: [(&str, Say); 5] = [
    ("mutated announcements", |_, from, chance| mutated(&announcement(from, chance), chance)),
    ("nodes that are not there", |_, from, chance| announcement(from, chance)),
    ("its own ports", |target, from, chance| {
        let ports = [target.gossip.port(), target.rpc.port(), target.http.port()];
        told(from, ports[chance.below(3) as usize], chance)
    }),
    ("random bytes", |_, _, chance| {
        let count = chance.below(400) as usize;
        random(chance, count)
    }),
    ("oversize packets", |_, _, chance| {
        let count = 160 + chance.below(60_000) as usize;
        random(chance, count)
    }),
];

pub fn announcements(target: &Target, chance: &mut Chance, deadline: &Deadline) -> &'static str {
    let Some(group) = target.multicast else { return "no group" };
    let from = Ipv4Addr::new(127, 0, 0, 1 + chance.below(200) as u8);
    let sent = match chance.below(400) {
        0 => hang(group, from, chance, deadline),
        _ => burst(target, group, from, chance, deadline),
    };
    sent.expect("what was heard before the flood can be sent")
}

/// Whether the node receives what is sent to the group on this machine.
pub fn is_heard(group: SocketAddr, log: &Path) -> bool {
    let nobody = b"duramen/1 127.0.0.1:9 nobody";
    let heard = eventually(HEARD_WITHIN, || {
        speaking(Ipv4Addr::LOCALHOST).and_then(|socket| socket.send_to(nobody, group)).ok()?;
        std::fs::read_to_string(log).ok()?.contains("discovered a node").then_some(())
    });
    heard.is_some()
}

fn burst(
    target: &Target,
    group: SocketAddr,
    from: Ipv4Addr,
    chance: &mut Chance,
    deadline: &Deadline,
) -> Result<&'static str> {
    let _loud = QUIET.read().unwrap_or_else(PoisonError::into_inner);
    let (name, say) = crate::one_of(&SAID, 1, chance);
    let socket = speaking(from)?;
    for _ in 0..BURST {
        if deadline.is_over() {
            break;
        }
        socket.send_to(&say(target, from, chance), group)?;
    }
    Ok(name)
}

/// Makes the node connect to an address that never answers.
fn hang(
    group: SocketAddr,
    from: Ipv4Addr,
    chance: &mut Chance,
    deadline: &Deadline,
) -> Result<&'static str> {
    let _quiet = QUIET.write().unwrap_or_else(PoisonError::into_inner);
    let silent = TcpListener::bind((from, 0))?;
    silent.set_nonblocking(true)?;
    let socket = speaking(from)?;
    let begun = Instant::now();
    while begun.elapsed() < CALLED && !deadline.is_over() {
        socket.send_to(&told(from, silent.local_addr()?.port(), chance), group)?;
        std::thread::sleep(PAUSE);
        if let Ok((_visitor, _)) = silent.accept() {
            std::thread::sleep(HOLD);
            return Ok("nodes that say nothing");
        }
    }
    Ok("nodes that nobody visits")
}

fn speaking(from: Ipv4Addr) -> Result<UdpSocket> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    socket.bind(&SocketAddr::from((from, 0)).into())?;
    socket.set_multicast_if_v4(&Ipv4Addr::LOCALHOST)?;
    Ok(socket.into())
}

fn announcement(from: Ipv4Addr, chance: &mut Chance) -> Vec<u8> {
    let port = chance.next_u64() as u16;
    told(from, port, chance)
}

fn told(from: Ipv4Addr, port: u16, chance: &mut Chance) -> Vec<u8> {
    format!("duramen/1 {from}:{port} {:016x}", chance.next_u64()).into_bytes()
}
