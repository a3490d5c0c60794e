//! `Tracking`: client-side caching for one client. It registers the keys that the client has read.
//!
//! A read runs on the primary, but this node tracks its keys. A change can arrive here before the reply does. So
//! the reply includes the state of each key. The connection first registers the keys, and then compares them with
//! this node's store. An earlier change shows in the comparison, and a later one finds the key registered. Either
//! way, the invalidation follows the reply. For a key that this node does not hold, the connection checks the
//! changes that have arrived since the read began.

use std::sync::Arc;

use bytes::Bytes;
use lally_ports::Invalidation;

use crate::execution::context::{CommandResult, is};
use crate::execution::report::{Report, Tracks};
use crate::execution::watched::WatchedKeys;
use crate::protocol::reply::{CommandError, Reply};
use crate::protocol::texts::{FIND, encode_texts};
use crate::server::clients::ClientInfo;
use crate::server::services::Services;

use super::messages::Kind;
use super::subscriptions::{Recipient, Subscriptions};
use super::trackers::Target;
use super::tracking_options::{Mode, TrackingOptions};

/// The state of `CLIENT TRACKING` for one client.
pub(crate) struct Tracking {
    services: Arc<Services>,
    info: Arc<ClientInfo>,
    /// `None` while tracking is off.
    options: Option<TrackingOptions>,
    /// The [position](super::trackers::Trackers::position) at which the client's last tracked batch began.
    read_since: u64,
}

impl Tracking {
    pub(crate) const fn new(services: Arc<Services>, info: Arc<ClientInfo>) -> Self {
        Self { services, info, options: None, read_since: 0 }
    }

    pub(crate) const fn is_on(&self) -> bool {
        self.options.is_some()
    }

    /// Whether the next commands must report the keys that they read and write.
    pub(crate) fn tracks(&self) -> Tracks {
        self.options.as_ref().map(TrackingOptions::tracks).unwrap_or_default()
    }

    /// Whether `CLIENT CACHING` applies to the next command or transaction.
    pub(crate) fn has_exception(&self) -> bool {
        self.options.as_ref().is_some_and(|it| it.has_exception)
    }

    /// Ends the effect of `CLIENT CACHING`.
    pub(crate) fn end_exception(&mut self) {
        if let Some(options) = &mut self.options {
            options.has_exception = false;
        }
    }

    /// Notes that a tracked batch begins in a partitioned cluster. Later changes are compared with its reads.
    pub(crate) fn begin_read(&mut self) {
        self.read_since = self.services.shared.trackers.position();
    }

    /// Turns tracking off. Returns whether it was on.
    pub(crate) fn stop(&mut self) -> bool {
        self.options.take().inspect(|_| self.services.shared.trackers.stop(self.info.id)).is_some()
    }

    /// Implements `CLIENT TRACKING`.
    pub(crate) async fn set(
        &mut self,
        switch: &[u8],
        options: &[&[u8]],
        subscriptions: &mut Subscriptions,
        to: &mut Recipient<'_>,
    ) -> CommandResult {
        let mut tracking = TrackingOptions::parse(options)?;
        if is(switch, "ON") {
            self.options.iter().try_for_each(|before| tracking.follow(before))?;
            let target = self.find_target(tracking.redirect).await.ok_or(CommandError::new(
                "ERR The client ID you want redirect to does not exist",
            ))?;
            self.services.shared.trackers.start(&self.info, target.clone(), &tracking.prefixes)?;
            if tracking.mode == Mode::Broadcast {
                subscriptions.join(Kind::Broadcast, &Bytes::new());
                subscriptions.report().await;
            }
            self.options = Some(TrackingOptions { target: Some(target), ..tracking });
        } else if !is(switch, "OFF") {
            return Err(CommandError::SYNTAX);
        } else if self.stop() {
            subscriptions.leave(Kind::Broadcast, &Bytes::new(), to);
        }
        to.reply.ok();
        Ok(())
    }

    /// Finds the `REDIRECT` target on any node. It must have the same token, or any client could flood any other.
    async fn find_target(&self, id: u64) -> Option<Target> {
        if id == 0 {
            return Some(Target::Here(Arc::clone(&self.info)));
        }
        let user = self.info.texts.lock().user().to_owned();
        if let Some(client) = self.services.shared.clients.get(id) {
            return client.is_user(user.as_bytes()).then_some(Target::Here(client));
        }
        let request = encode_texts(&[FIND, &id.to_be_bytes(), user.as_bytes()]);
        let answers = self.services.api.ask_all(request).await;
        answers.iter().any(|answer| !answer.is_empty()).then_some(Target::Remote(id))
    }

    /// Implements `CLIENT CACHING`.
    pub(crate) fn set_caching(&mut self, choice: &[u8], reply: &mut Reply) -> CommandResult {
        let tracking = self.options.as_mut().ok_or(CommandError::new(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        ))?;
        let choices = [("YES", Mode::OptIn, "OPTIN"), ("NO", Mode::OptOut, "OPTOUT")];
        let (word, mode, name) =
            choices.into_iter().find(|it| is(choice, it.0)).ok_or(CommandError::SYNTAX)?;
        if tracking.mode != mode {
            let rule = format!("is only valid when tracking is enabled in {name} mode.");
            return Err(format!("ERR CLIENT CACHING {word} {rule}").into());
        }
        tracking.has_exception = true;
        reply.ok();
        Ok(())
    }

    /// The id of the client that gets the invalidations: 0 for this one. `None` while tracking is off.
    pub(crate) fn redirect(&self) -> Option<u64> {
        self.options.as_ref().map(|it| it.redirect)
    }

    /// Implements `CLIENT GETREDIR`.
    pub(crate) fn push_redirect(&self, reply: &mut Reply) {
        reply.integer(self.redirect().map_or(-1, u64::cast_signed));
    }

    /// Implements `CLIENT TRACKINGINFO`.
    pub(crate) fn push_info(&self, reply: &mut Reply) {
        let (off, is_on) = (TrackingOptions::default(), self.options.is_some());
        let TrackingOptions { mode, is_noloop, prefixes, target, has_exception, .. } =
            self.options.as_ref().unwrap_or(&off);
        let flags = [
            ("off", !is_on),
            ("on", is_on),
            ("bcast", *mode == Mode::Broadcast),
            ("optin", *mode == Mode::OptIn),
            ("optout", *mode == Mode::OptOut),
            ("caching-yes", *mode == Mode::OptIn && *has_exception),
            ("caching-no", *mode == Mode::OptOut && *has_exception),
            ("noloop", *is_noloop),
            ("broken_redirect", matches!(target, Some(Target::Here(it)) if it.is_gone())),
        ];
        let flags = flags.iter().filter(|(_, is_set)| *is_set);
        reply.map(3);
        reply.bulk("flags");
        reply.set(flags.clone().count());
        flags.for_each(|(name, _)| reply.bulk(name));
        reply.bulk("redirect");
        self.push_redirect(reply);
        reply.bulk("prefixes");
        reply.strings(prefixes);
    }

    /// Tracks the keys that a batch has read. Its replies must have been written.
    pub(crate) async fn track(&self, mut report: Report) {
        let (trackers, id) = (&self.services.shared.trackers, self.info.id);
        trackers.release(id, &report);
        if report.is_incomplete {
            return trackers.invalidate(Invalidation::All, Some(id));
        }
        if report.reads.is_empty() {
            return;
        }
        if self.options.as_ref().is_none_or(|it| it.mode != Mode::Broadcast) {
            trackers.remember(id, report.reads.keys());
        }
        let layout = self.services.api.layout();
        if layout.is_partitioned() {
            let foreign: WatchedKeys;
            let me = self.services.shared.subscriber_counts.node(self.services.api.as_ref());
            (report.reads, foreign) = report
                .reads
                .into_iter()
                .partition(|(key, _)| layout.is_owner(me, layout.shard_of_key(key)));
            trackers.repeat(id, foreign.keys(), self.read_since);
        }
        let reads = Arc::new(report.reads);
        let compared = Arc::clone(&reads);
        let changed = self.services.run_here(move |data| {
            compared.iter().map(|(key, seen)| seen.has_changed(data, key).into()).collect()
        });
        // Without an answer, all count as changed.
        let changed = changed.await.unwrap_or_default();
        let stale = reads.keys().enumerate().filter(|(place, _)| changed.get(*place) != Some(&0));
        let stale: Vec<_> = stale.map(|(_, key)| (key, None)).collect();
        trackers.invalidate(Invalidation::Keys(&stale), Some(id));
    }
}
