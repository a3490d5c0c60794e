//! A minimal Redis client that exposes every reply to the test.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};

use super::wait::TIMEOUT;

/// What a server replies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    Text(String),
    Error(String),
    Number(i64),
    Nothing,
    List(Vec<Self>),
}

impl Reply {
    pub fn text(text: &str) -> Self {
        Self::Text(text.to_owned())
    }

    #[track_caller]
    pub fn number(self) -> i64 {
        match self {
            Self::Number(number) => number,
            other => panic!("not a number: {other:?}"),
        }
    }

    /// Panics unless the reply is an error that starts with `beginning`.
    #[track_caller]
    pub fn refused(self, beginning: &str) {
        let is_refused = matches!(&self, Self::Error(text) if text.starts_with(beginning));
        assert!(is_refused, "not {beginning}: {self:?}");
    }
}

/// Encodes a command as a RESP array.
pub fn encode(arguments: &[&str]) -> String {
    let strings = arguments.iter().map(|text| format!("${}\r\n{text}\r\n", text.len()));
    format!("*{}\r\n{}", arguments.len(), strings.collect::<String>())
}

pub struct Redis<S: Read + Write = TcpStream>(BufReader<S>);

impl Redis {
    pub fn connect(addr: SocketAddr) -> Self {
        Self::try_connect(addr).unwrap()
    }

    pub fn try_connect(addr: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&addr, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        stream.set_nodelay(true)?;
        Ok(Self::over(stream))
    }
}

impl<S: Read + Write> Redis<S> {
    pub fn over(stream: S) -> Self {
        Self(BufReader::new(stream))
    }

    /// Sends a command, whose words are separated by spaces, and returns the reply.
    #[track_caller]
    pub fn call(&mut self, command: &str) -> Reply {
        self.try_call(command).unwrap()
    }

    pub fn try_call(&mut self, command: &str) -> io::Result<Reply> {
        self.send(&command.split(' ').collect::<Vec<_>>())?;
        self.read()
    }

    pub fn send(&mut self, arguments: &[&str]) -> io::Result<()> {
        self.send_bytes(encode(arguments).as_bytes())
    }

    pub fn send_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.get_mut().write_all(bytes)
    }

    pub fn read(&mut self) -> io::Result<Reply> {
        let mut line = String::new();
        if self.0.read_line(&mut line)? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let (kind, rest) = line.trim_end().split_at(1);
        let number = || rest.parse::<i64>().map_err(io::Error::other);
        Ok(match kind {
            "+" => Reply::text(rest),
            "-" => Reply::Error(rest.to_owned()),
            ":" => Reply::Number(number()?),
            "$" | "*" if rest == "-1" => Reply::Nothing,
            "$" => {
                let mut bytes = vec![0; usize::try_from(number()?).unwrap() + 2];
                self.0.read_exact(&mut bytes)?;
                Reply::Text(String::from_utf8_lossy(&bytes[..bytes.len() - 2]).into_owned())
            }
            "_" => Reply::Nothing,
            "*" | ">" | "%" => {
                let count = number()? * if kind == "%" { 2 } else { 1 };
                Reply::List((0..count).map(|_| self.read()).collect::<io::Result<_>>()?)
            }
            _ => return Err(io::Error::other(line)),
        })
    }
}
