//! `Connection`: reads commands, executes them, and sends the replies.
//!
//! All received commands are handled before anything is sent. So a client that pipelines commands gets the replies
//! together, and its data commands go through the log together.

use std::future::pending;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::TryStreamExt;
use lally_clients::admission::BodyMemory;
use lally_clients::reply_budget::UNCOUNTED_BYTES;
use lally_domain::MAX_VALUE_BYTES;
use lally_ports::{ChangeWaiter, yield_to_ready_tasks};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::WaitForCancellationFutureOwned;

use crate::execution::batch::Batch;
use crate::protocol::parser::{Argument, Limits, Parsed, Parser};
use crate::protocol::reply::CommandError;
use crate::pubsub::messages::Kind;
use crate::pubsub::subscriptions::REPLY_FLUSH_BYTES;
use crate::session::blocking::{End, UNBLOCKED, awaited_keys, blocking_timeout, with_last};
use crate::session::session::{Flow, ReplyMode, Session};
use crate::table::command::{Command, SessionCall, check_arity};
use crate::table::flags::Flags;

use super::client_stream::ClientStream;
use super::clients::Unblock;
use super::services::NO_PENDING_BYTES;

/// The most commands that are executed together. `MAX_COMMAND_BYTES` also limits their total size.
pub(crate) const MAX_COMMANDS: usize = 1_000;
const MAX_COMMAND_BYTES: usize = 1 << 20;

/// The connection yields after this many bytes of commands, so that a long pipeline does not delay other clients.
const YIELD_AFTER_BYTES: usize = 64 * 1_024;

/// The maximum number of arguments of a command.
const MAX_ARGUMENTS: usize = 4 << 20;

/// Copies the words of a quoted inline command into a new buffer. Returns the buffer and their ranges.
fn own_buffer(words: &[Vec<u8>]) -> (Bytes, Vec<Argument>) {
    let mut end = 0;
    let place = |word: &Vec<u8>| {
        end += word.len();
        end - word.len()..end
    };
    (words.concat().into(), words.iter().map(place).collect())
}

fn is_about_channels(parsed: &Parsed, buffer: &[u8]) -> bool {
    let Parsed::Arguments(arguments) = parsed else { return false };
    let name = arguments.first().and_then(|place| buffer.get(place.clone()));
    name.and_then(Command::find).is_some_and(Command::is_about_channels)
}

/// Serves a client until it or the node closes the connection.
pub(crate) async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    session: Session,
) -> io::Result<()> {
    let services = Arc::clone(&session.services);
    let memory =
        BodyMemory::new(&services.metrics.pending_bytes, services.options.max_pending_bytes());
    let stream = ClientStream::new(stream, memory);
    let killed = Box::pin(session.info.kill.clone().cancelled_owned());
    Connection { stream, session, parser: Parser::default(), killed }.serve().await
}

struct Connection<'a, S> {
    stream: ClientStream<'a, S>,
    session: Session,
    parser: Parser,
    /// Completes when the connection is to be closed. Kept here, so that it need not be set up for every read.
    killed: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    async fn serve(mut self) -> io::Result<()> {
        let mut since_yield = 0;
        loop {
            let (received, end, wrong) = self.take_complete();
            since_yield += end;
            let has_received = !received.is_empty();
            if has_received {
                let bytes = std::mem::take(&mut self.stream.received_bytes) as u64;
                self.session.services.shared.stats.input_bytes.fetch_add(bytes, Ordering::Relaxed);
                if self.session.check_token() == Flow::Close {
                    return self.end().await;
                }
                // Deliver messages even if the client never stops sending.
                self.session.take_messages();
                let buffer = self.stream.input.split_to(end).freeze();
                self.parser = Parser::default();
                if self.execute_commands(received, &buffer).await? == Flow::Close {
                    return self.end().await;
                }
            }
            self.stream.input.advance(self.parser.take_skipped());
            self.stream.shrink();
            self.stream.state_bytes = self.session.state_bytes();
            // Count the input even if the client never stops sending. The limit is enforced below.
            self.stream.count_input().ok();
            if let Some(error) = wrong {
                self.session.reply.error(&error);
                return self.end().await;
            }
            if since_yield > YIELD_AFTER_BYTES {
                since_yield = 0;
                yield_to_ready_tasks().await;
            }
            if has_received && self.session.reply.len() <= REPLY_FLUSH_BYTES {
                continue;
            }
            let known = self.stream.input.len();
            self.send().await?;
            if has_received || self.stream.input.len() > known {
                continue;
            }
            // Close idle connections when shutting down. Pooled clients notice, and connect to another node.
            let is_winding_down = self.session.services.metrics.connections.open.is_closed();
            if is_winding_down && !self.has_partial_command() {
                return self.end().await;
            }
            if self.stream.count_input().is_err() {
                if self.refuse_input() == Flow::Close {
                    return self.end().await;
                }
                continue;
            }
            if !self.read().await? {
                return Ok(());
            }
        }
    }

    fn has_partial_command(&self) -> bool {
        !self.stream.input.is_empty() || self.parser.is_within_command()
    }

    /// Frees the memory of input that exceeds `max_pending_bytes`: a command that is arriving, or else a transaction.
    fn refuse_input(&mut self) -> Flow {
        let max = self.session.services.options.max_pending_bytes();
        let error = if self.stream.input.len() >= max {
            format!("ERR the command is longer than {max} bytes (max_pending_bytes); split it")
                .into()
        } else {
            NO_PENDING_BYTES
        };
        if self.parser.is_within_command() && self.parser.refuse(error.clone()) {
            return Flow::Continue;
        }
        if self.session.transaction.drop_commands() {
            return Flow::Continue;
        }
        self.session.reply.error(&error);
        Flow::Close
    }

    /// How many bytes of input may be read ahead of unread replies. Keeps one client from using all the memory.
    fn max_ahead(&self) -> usize {
        let is_known = self.session.client.is_some();
        if is_known { self.session.services.options.max_pending_bytes() / 4 } else { 0 }
    }

    /// Parses the complete commands in the buffer. Returns them, their end offset, and any protocol error after them.
    fn take_complete(&mut self) -> (Vec<Parsed>, usize, Option<CommandError>) {
        let limits = if self.session.client.is_some() {
            Limits { arguments: MAX_ARGUMENTS, argument_bytes: MAX_VALUE_BYTES, is_known: true }
        } else {
            Limits::UNAUTHENTICATED_CLIENT
        };
        let (mut received, mut end) = (Vec::new(), 0);
        while received.len() < MAX_COMMANDS && end < MAX_COMMAND_BYTES {
            match self.parser.next(&self.stream.input, limits) {
                Ok(Some(parsed)) => {
                    end = self.parser.end();
                    received.push(parsed);
                }
                Ok(None) => break,
                Err(error) => return (received, end, Some(error.to_string().into())),
            }
            // Parse one command at a time until the client has authenticated.
            if self.session.client.is_none() {
                break;
            }
        }
        (received, end, None)
    }

    /// Executes commands in order. Consecutive data commands run as one batch.
    async fn execute_commands(
        &mut self,
        received: Vec<Parsed>,
        buffer: &Bytes,
    ) -> io::Result<Flow> {
        let mut batch: Option<Batch> = None;
        let mut received = received.into_iter().peekable();
        while let Some(parsed) = received.next() {
            let (arguments, own) = match parsed {
                Parsed::Arguments(arguments) => (arguments, None),
                Parsed::Quoted(words) => {
                    let (own, arguments) = own_buffer(&words);
                    (arguments, Some(own))
                }
                Parsed::Refused(error) => {
                    if self.run(batch.take()).await? == Flow::Close {
                        return Ok(Flow::Close);
                    }
                    let begun = self.session.reply.bytes.len();
                    self.session.refuse(&error, Instant::now());
                    self.apply_reply_mode(begun);
                    continue;
                }
            };
            let buffer = own.as_ref().unwrap_or(buffer);
            let Some(name) = arguments.first().and_then(|place| buffer.get(place.clone())) else {
                continue;
            };
            let command = Command::find(name);
            let subscriptions = &mut self.session.subscriptions;
            subscriptions.follows_change = subscriptions.precedes_change;
            subscriptions.precedes_change = command.is_some_and(Command::is_about_channels)
                && received.peek().is_some_and(|next| is_about_channels(next, buffer));
            if let Some(command) = command
                && self.session.services.shared.has_subscribers(Kind::Monitor)
            {
                Box::pin(self.session.show_to_monitors(command, &slices(buffer, &arguments))).await;
            }
            if let Some(command) = command.filter(|command| self.session.is_data_command(command))
                && own.is_none()
                && (!command.has(Flags::BLOCKS)
                    || timeout_of(command, &slices(buffer, &arguments)).is_ok())
            {
                let new = || {
                    let shared = Arc::clone(&self.session.services.shared);
                    Batch::new(shared, self.session.caller(), buffer.clone())
                };
                batch.get_or_insert_with(new).push(command, arguments);
                continue;
            }
            if self.run(batch.take()).await? == Flow::Close {
                return Ok(Flow::Close);
            }
            if self.session.reply.len() > UNCOUNTED_BYTES / 2 {
                self.send().await?;
            }
            let slices = slices(buffer, &arguments);
            if looks_like_http(name) {
                let client = &self.session.info.addr;
                tracing::warn!(%client, "HTTP request on the Redis port; connection closed");
                self.session.reply.truncate(0);
                return Ok(Flow::Close);
            }
            if command.is_some_and(|command| command.has(Flags::BLOCKS)) {
                // Send the earlier replies before blocking.
                self.send().await?;
            }
            let begun = self.session.reply.bytes.len();
            let blocks = command.filter(|command| {
                command.has(Flags::BLOCKS) && !self.session.transaction.is_open()
            });
            let max_ahead = self.max_ahead();
            let flow = match blocks.filter(|_| self.session.client.is_some()) {
                Some(command) => self.block(command, &slices).await?,
                None if command.is_some_and(|command| command.is(SessionCall::Wait)) => {
                    tokio::select! {
                        biased;
                        flow = self.session.handle(&slices) => flow,
                        () = self.stream.read_ahead(max_ahead) => Flow::Close,
                    }
                }
                None => self.session.handle(&slices).await,
            };
            self.send_download().await?;
            if !self.session.transaction.is_open()
                && !command.is_some_and(|it| it.is(SessionCall::Client))
            {
                self.session.tracking.end_exception();
            }
            // Subscription replies are sent whatever the reply mode.
            if !command.is_some_and(Command::is_about_channels) {
                self.apply_reply_mode(begun);
            }
            // The command may have waited for a long time.
            if flow == Flow::Close || self.session.check_token() == Flow::Close {
                return Ok(Flow::Close);
            }
        }
        self.run(batch).await
    }

    /// Applies `CLIENT REPLY`: drops the reply at offset `begun` if the client has turned replies off.
    fn apply_reply_mode(&mut self, begun: usize) {
        match self.session.reply_mode {
            ReplyMode::On => {}
            ReplyMode::Off => self.session.reply.truncate(begun),
            ReplyMode::SkipNext => self.session.reply_mode = ReplyMode::Skip,
            ReplyMode::Skip => {
                self.session.reply.truncate(begun);
                self.session.reply_mode = ReplyMode::On;
            }
        }
    }

    /// Executes a batch of data commands. Blocking commands are first tried together with the others.
    async fn run(&mut self, mut next: Option<Batch>) -> io::Result<Flow> {
        let mut was_tried = false;
        while let Some(mut batch) = next.filter(|batch| !batch.commands.is_empty()) {
            let is_alone = was_tried || batch.commands.len() == 1;
            let Some((command, arguments)) = is_alone.then(|| batch.take_blocking()).flatten()
            else {
                (next, was_tried) = (self.session.run(batch).await, true);
                if next.is_some() {
                    self.send().await?;
                }
                continue;
            };
            // Send the earlier replies before blocking.
            self.send().await?;
            let flow =
                self.block(command, &arguments.iter().map(|it| &**it).collect::<Vec<_>>()).await?;
            if flow == Flow::Close || self.session.check_token() == Flow::Close {
                return Ok(Flow::Close);
            }
            // The token may have been revoked while the client waited.
            batch.caller = self.session.caller();
            if self.session.client.is_none() {
                let error = CommandError::new("NOAUTH Authentication required.");
                batch.commands.drain(..).for_each(|_| self.session.refuse(&error, Instant::now()));
            }
            (next, was_tried) = (Some(batch), false);
        }
        Ok(Flow::Continue)
    }

    /// Executes a blocking command. If it finds nothing, waits for another client's write and retries.
    async fn block(&mut self, command: &'static Command, arguments: &[&[u8]]) -> io::Result<Flow> {
        let timeout = match timeout_of(command, arguments) {
            Ok(timeout) => timeout,
            Err(error) => {
                self.session.reply.error(&error);
                return Ok(Flow::Continue);
            }
        };
        let deadline = timeout.map(|timeout| Instant::now() + timeout);
        let (mut place, mut last) = (None, Vec::new());
        loop {
            let flow = self.session.handle(&with_last(arguments, &last)).await;
            self.session.is_waiting = false;
            last = self.session.reply.take_retry().unwrap_or(last);
            let has_found =
                !self.session.reply.is_nothing_from(0) || timeout == Some(Duration::ZERO);
            if has_found && !self.session.subscriptions.is_subscribed() {
                return Ok(flow);
            }
            let reply = Bytes::from(std::mem::take(&mut self.session.reply.bytes));
            self.session.reply.truncate(0);
            if has_found {
                // What was published before the push comes first.
                self.session.take_messages();
                self.session.reply.append(reply);
                return Ok(flow);
            }
            let (changes, _blocked) = place.get_or_insert_with(|| {
                let keys = awaited_keys(
                    self.session.info.id,
                    self.session.db,
                    command,
                    &with_last(arguments, &last),
                );
                (self.session.services.api.wait_for_change(keys), self.session.info.block())
            });
            match self.wait_for(changes.as_mut(), deadline).await? {
                End::Changed if self.session.check_token() == Flow::Continue => {
                    self.session.is_waiting = true;
                    continue;
                }
                End::Changed | End::Closed => return Ok(Flow::Close),
                End::TimedOut | End::Unblocked(Unblock::Timeout) => {
                    self.session.reply.append(reply);
                }
                End::Unblocked(Unblock::Error) => self.session.fail_waiting(command, &UNBLOCKED),
            }
            return Ok(Flow::Continue);
        }
    }

    /// Waits for a key change, the deadline or an unblock, and forwards messages meanwhile. A client that fills the
    /// read-ahead buffer counts as disconnected, because a real disconnect could no longer be detected.
    async fn wait_for(
        &mut self,
        changes: &mut dyn ChangeWaiter,
        deadline: Option<Instant>,
    ) -> io::Result<End> {
        let (max_ahead, gets_messages) = (self.max_ahead(), self.session.gets_messages());
        loop {
            // The order matters: a disconnected client must not pop an element.
            let message = tokio::select! {
                biased;
                () = &mut self.killed => return Ok(End::Closed),
                () = self.stream.read_ahead(max_ahead) => return Ok(End::Closed),
                mode = self.session.info.unblocked() => return Ok(End::Unblocked(mode)),
                () = changes.next() => return Ok(End::Changed),
                () = reached(deadline) => return Ok(End::TimedOut),
                Some(message) = self.session.subscriptions.receive(), if gets_messages => message,
            };
            if self.session.add_message(&message) == Flow::Close {
                return Ok(End::Closed);
            }
            self.send().await?;
        }
    }

    /// Sends all replies.
    async fn send(&mut self) -> io::Result<()> {
        let max_ahead = self.max_ahead();
        let is_subscribed = self.session.is_listening();
        self.session.reply.count_memory();
        let timeout = self.session.write_timeout;
        let at_once = if timeout.is_some() { REPLY_FLUSH_BYTES } else { usize::MAX };
        for piece in self.session.reply.pieces().flat_map(|piece| piece.chunks(at_once)) {
            let sent = &self.session.services.shared.stats.output_bytes;
            sent.fetch_add(piece.len() as u64, Ordering::Relaxed);
            let deadline = timeout.map(|timeout| Instant::now() + timeout);
            tokio::select! {
                biased;
                sent = self.stream.send(piece, max_ahead) => sent?,
                () = reached(deadline) => return Err(io::ErrorKind::TimedOut.into()),
                // Abort, so that the messages of a killed subscriber do not stay in memory.
                () = self.session.info.kill.cancelled(), if is_subscribed => {
                    return Err(io::ErrorKind::ConnectionAborted.into());
                }
            }
        }
        self.session.reply.truncate(0);
        Ok(())
    }

    /// Sends the file that `SYNC` has begun, if there is one.
    async fn send_download(&mut self) -> io::Result<()> {
        let Some(mut pieces) = self.session.download.take_pieces() else { return Ok(()) };
        while let Some(piece) = pieces.try_next().await? {
            self.session.reply.append(piece);
            self.send().await?;
        }
        Ok(())
    }

    /// Sends what is left and closes the connection.
    async fn end(&mut self) -> io::Result<()> {
        self.send().await?;
        self.stream.shutdown().await
    }

    /// Waits for more commands, or for messages to pass on. Returns `false` when the connection ends.
    async fn read(&mut self) -> io::Result<bool> {
        let options = &self.session.services.options;
        // Time out partial commands and unauthenticated clients.
        let limit = if self.has_partial_command() {
            Some(options.body_read_timeout())
        } else if self.session.client.is_none() {
            Some(options.initial().header_read_timeout)
        } else {
            None
        };
        let deadline = limit.map(|limit| Instant::now() + limit);
        let gets_messages = self.session.gets_messages();
        tokio::select! {
            biased;
            read = self.stream.read() => {
                let is_open = read?;
                if !is_open {
                    // The client may still read. This sends what is waiting.
                    self.stream.shutdown().await?;
                }
                Ok(is_open)
            }
            () = &mut self.killed => Ok(false),
            Some(message) = self.session.subscriptions.receive(), if gets_messages => {
                Ok(self.session.add_message(&message) == Flow::Continue)
            }
            () = reached(deadline) => Ok(false),
        }
    }
}

/// How long a blocking command may wait.
pub(crate) fn timeout_of(
    command: &Command,
    arguments: &[&[u8]],
) -> Result<Option<Duration>, CommandError> {
    check_arity(command, arguments.len()).and_then(|()| blocking_timeout(command, arguments))
}

/// Completes at the deadline, or never if there is none.
async fn reached(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => pending().await,
    }
}

fn slices<'a>(buffer: &'a Bytes, arguments: &[Argument]) -> Vec<&'a [u8]> {
    arguments.iter().map(|place| buffer.get(place.clone()).unwrap_or_default()).collect()
}

/// Whether a command name is really the start of an HTTP line. A malicious page can make a browser send an HTTP
/// request to any port.
fn looks_like_http(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
}
