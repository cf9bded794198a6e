//! Delays the links between nodes. It has threads and no runtime, whose timers would add up to a millisecond.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::bail;

/// Passes connections from ports of 127.0.0.1 to the same ports of 127.0.0.2, until it is killed. Arguments: the delay in
/// each direction in microseconds, and the ports.
pub(crate) fn main() -> anyhow::Result<()> {
    let words = super::arguments();
    let [delay_us, ports @ ..] = &words[..] else { bail!("give the delay and the ports") };
    let delay = Duration::from_micros(delay_us.parse()?);
    let mut threads = Vec::new();
    for port in ports {
        let port: u16 = port.parse()?;
        let listener = TcpListener::bind(("127.0.0.1", port))?;
        threads.push(thread::spawn(move || {
            for caller in listener.incoming().flatten() {
                // The node may not listen yet. Its peer then tries again.
                drop(connect(&caller, port, delay));
            }
        }));
    }
    for thread in threads {
        thread.join().expect("it does not panic");
    }
    Ok(())
}

fn connect(caller: &TcpStream, port: u16, delay: Duration) -> io::Result<()> {
    let node = TcpStream::connect(("127.0.0.2", port))?;
    pass_on(caller.try_clone()?, node.try_clone()?, delay)?;
    pass_on(node, caller.try_clone()?, delay)
}

#[expect(clippy::disallowed_methods, reason = "the relay has threads of its own, and real time")]
fn pass_on(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, under_way) = mpsc::channel::<(Instant, Vec<u8>)>();
    thread::spawn(move || {
        let mut buffer = vec![0; 256 << 10];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            if sender.send((Instant::now() + delay, buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    });
    thread::spawn(move || {
        for (due, bytes) in under_way {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&bytes).is_err() {
                break;
            }
        }
        drop(to.shutdown(Shutdown::Both));
    });
    Ok(())
}
