//! The part of the Redis protocol that a benchmark needs.

use std::io::{self, ErrorKind};

use bytes::Bytes;
use lally_formats::resp::Header;
use lally_http::{Remote, RemoteStream};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use super::connection::RequestOutcome;

/// Encodes a command in the Redis protocol.
pub(crate) fn encode(arguments: &[&str]) -> Bytes {
    let strings = arguments.iter().map(|text| format!("${}\r\n{text}\r\n", text.len()));
    format!("*{}\r\n{}", arguments.len(), strings.collect::<String>()).into()
}

#[derive(Debug)]
pub(crate) struct RedisClient(BufReader<RemoteStream>);

impl RedisClient {
    /// Connects, and authenticates if there is a token.
    pub(crate) async fn connect(remote: &Remote) -> io::Result<Self> {
        let mut client = Self(BufReader::new(remote.open().await?));
        if let Some(token) = remote.token() {
            let token = String::from_utf8_lossy(token);
            if let RequestOutcome::Error(error) = client.send(&encode(&["AUTH", &token])).await? {
                return Err(io::Error::other(error));
            }
        }
        Ok(client)
    }

    /// Sends a command and waits for its reply: a line, or a string with its length before it. Not cancel safe.
    pub(crate) async fn send(&mut self, command: &[u8]) -> io::Result<RequestOutcome> {
        self.0.get_mut().write_all(command).await?;
        let mut line = String::new();
        self.0.read_line(&mut line).await?;
        if line.is_empty() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        match Header::parse(line.trim_end().as_bytes()) {
            Header::Error(text) if text.starts_with(b"NOREPLICAS") => Ok(RequestOutcome::Partial),
            Header::Error(text) => Ok(RequestOutcome::Error(String::from_utf8_lossy(text).into())),
            Header::Bulk(len) => {
                let len = len as u64;
                let mut string = Vec::new();
                let read = (&mut self.0).take(len + 2).read_to_end(&mut string).await?;
                let is_whole = read as u64 == len + 2;
                if is_whole {
                    Ok(RequestOutcome::Success)
                } else {
                    Err(ErrorKind::UnexpectedEof.into())
                }
            }
            Header::Simple(_) | Header::Integer(_) | Header::Nil => Ok(RequestOutcome::Success),
            _ => Err(io::Error::other("not a reply of a Redis server")),
        }
    }
}
