//! The next hops of both servers. They accept everything.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Result, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

pub(super) const ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
pub(super) const PORTS: [u16; 2] = [2525, 2526];

/// By subject: each recipient, with the port at which it arrived.
pub(super) type Arrivals = BTreeMap<String, BTreeSet<(String, u16)>>;

pub(super) fn start() -> Arc<Mutex<Arrivals>> {
    let arrivals = Arc::new(Mutex::default());
    for port in PORTS {
        let (listener, arrivals) = (TcpListener::bind((ADDRESS, port)).unwrap(), Arc::clone(&arrivals));
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let arrivals = Arc::clone(&arrivals);
                std::thread::spawn(move || serve(&stream, port, &arrivals));
            }
        });
    }
    arrivals
}

fn serve(mut stream: &TcpStream, port: u16, arrivals: &Mutex<Arrivals>) -> Result<()> {
    stream.set_nodelay(true)?;
    let lines = BufReader::new(stream).split(b'\n').map_while(Result::ok);
    let mut lines = lines.map(|line| String::from_utf8_lossy(&line).trim_end().to_owned());
    let mut recipients = Vec::new();
    stream.write_all(b"220 hop.example\r\n")?;
    while let Some(line) = lines.next() {
        let mut reply = "250 ok\r\n";
        match line.get(..4).unwrap_or_default() {
            "EHLO" => reply = "250-hop.example\r\n250-8BITMIME\r\n250 SMTPUTF8\r\n",
            "MAIL" => recipients.clear(),
            "RCPT" => recipients.extend(line.split(['<', '>']).nth(1).map(|address| (address.to_lowercase(), port))),
            "DATA" => {
                stream.write_all(b"354 go ahead\r\n")?;
                let message: Vec<String> = lines.by_ref().take_while(|line| line != ".").collect();
                let subject = message.iter().find_map(|line| line.strip_prefix("Subject: ")).unwrap_or_default();
                arrivals.lock().unwrap().entry(subject.to_owned()).or_default().extend(recipients.drain(..));
            }
            "QUIT" => return stream.write_all(b"221 bye\r\n"),
            _ => {}
        }
        stream.write_all(reply.as_bytes())?;
    }
    Ok(())
}
