//! A smart host inside the test that replies to each command as the test says, and records the commands.

use std::io::{Result, copy};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};

use crate::servers::tls_server::Talk as _;

/// The reply to a command, or to `.` for the end of mail data. `None`: the usual positive one.
pub type Script = fn(&str) -> Option<&'static str>;

/// Runs until the process ends.
#[derive(Clone)]
pub struct ScriptedHost {
    pub addr: SocketAddr,
    script: Script,
    tls_server: Option<SocketAddr>,
    commands: Arc<Mutex<Vec<String>>>,
}

impl ScriptedHost {
    pub fn start(addr: SocketAddr, script: Script) -> Self {
        Self::start_with_tls(addr, script, None)
    }

    /// After `STARTTLS`, the program at `tls_server` gets the connection.
    pub fn start_with_tls(addr: SocketAddr, script: Script, tls_server: Option<SocketAddr>) -> Self {
        let listener = TcpListener::bind(addr).unwrap();
        let host = Self { addr: listener.local_addr().unwrap(), script, tls_server, commands: Arc::default() };
        let running = host.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let host = running.clone();
                std::thread::spawn(move || host.serve(stream));
            }
        });
        host
    }

    /// How many commands began with `start`.
    pub fn count(&self, start: &str) -> usize {
        let commands = self.commands.lock().unwrap_or_else(PoisonError::into_inner);
        commands.iter().filter(|command| command.starts_with(start)).count()
    }

    fn serve(&self, mut stream: TcpStream) -> Result<()> {
        stream.say("220 provider.example ESMTP")?;
        loop {
            let mut line = stream.line()?;
            if line == "DATA" {
                stream.say("354 go ahead")?;
                while line != "." {
                    line = stream.line()?;
                }
            }
            self.commands.lock().unwrap_or_else(PoisonError::into_inner).push(line.clone());
            match (line.as_str(), self.tls_server) {
                ("QUIT", _) => return stream.say("221 2.0.0 bye"),
                ("STARTTLS", Some(server)) => {
                    stream.say("220 2.0.0 go ahead")?;
                    return join(stream, TcpStream::connect(server)?);
                }
                _ => stream.say((self.script)(&line).unwrap_or("250 ok"))?,
            }
        }
    }
}

/// Copies the bytes of each connection to the other, until both have ended.
pub(super) fn join(mut client: TcpStream, mut server: TcpStream) -> Result<()> {
    let (mut from_client, mut to_server) = (client.try_clone()?, server.try_clone()?);
    std::thread::spawn(move || {
        let _ = copy(&mut from_client, &mut to_server);
        let _ = to_server.shutdown(Shutdown::Write);
    });
    copy(&mut server, &mut client)?;
    client.shutdown(Shutdown::Write)
}
