//! `CLIENT TRACKING` and its relatives, and what a connection does after its client has read keys.
//!
//! A read runs at the home node, but this node tracks its keys. A change can get here before the reply does. So the reply says
//! what each key was. The connection first registers the keys, and then compares them with this node's store. A change before
//! that shows in the comparison, and a later one finds the key registered. Either way, the invalidation follows the reply.
//! For a key that this node does not hold, it looks at the changes that have arrived since the read began.

use std::sync::Arc;

use bytes::Bytes;

use crate::adapters::resp::commands::context::{Done, is};
use crate::adapters::resp::commands::report::Report;
use crate::adapters::resp::commands::watched::WatchedKeys;
use crate::adapters::resp::protocol::reply::CommandError;
use crate::adapters::resp::protocol::texts::{FIND, encode_texts};
use crate::ports::Invalidation;

use super::messages::Kind;
use super::session::Session;
use super::trackers::Target;
use super::tracking::{Mode, Tracking};

impl Session {
    pub(super) async fn set_tracking(&mut self, switch: &[u8], options: &[&[u8]]) -> Done {
        let mut tracking = Tracking::parse(options)?;
        if is(switch, "ON") {
            self.tracking.iter().try_for_each(|before| tracking.follow(before))?;
            let target = self.find_target(tracking.redirect).await.ok_or(CommandError::new(
                "ERR The client ID you want redirect to does not exist",
            ))?;
            self.services.shared.trackers.start(&self.info, target.clone(), &tracking.prefixes)?;
            if tracking.mode == Mode::Broadcast {
                self.join(Kind::Broadcast, &Bytes::new());
                self.report_subscriptions().await;
            }
            self.tracking = Some(Tracking { target: Some(target), ..tracking });
        } else if !is(switch, "OFF") {
            return Err(CommandError::SYNTAX);
        } else if self.tracking.take().is_some() {
            self.services.shared.trackers.stop(self.info.id);
            self.leave(Kind::Broadcast, &Bytes::new());
        }
        self.reply.ok();
        Ok(())
    }

    /// The client with this id on any node, if it has the same token. Otherwise any client could flood any other.
    async fn find_target(&self, id: u64) -> Option<Target> {
        if id == 0 {
            return Some(Target::Here(Arc::clone(&self.info)));
        }
        let user = self.info.texts.lock().user().to_owned();
        if let Some(client) = self.services.shared.clients.get(id) {
            return client.is_user(user.as_bytes()).then_some(Target::Here(client));
        }
        let question = encode_texts(&[FIND, &id.to_be_bytes(), user.as_bytes()]);
        let answers = self.services.api.ask_all(question).await;
        answers.iter().any(|answer| !answer.is_empty()).then_some(Target::Remote(id))
    }

    pub(super) fn set_caching(&mut self, choice: &[u8]) -> Done {
        let tracking = self.tracking.as_mut().ok_or(CommandError::new(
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
        self.reply.ok();
        Ok(())
    }

    /// The id of the client that gets the invalidations: 0 for this one, and -1 without tracking.
    pub(super) fn redirect(&self) -> i64 {
        self.tracking.as_ref().map_or(-1, |it| it.redirect.cast_signed())
    }

    pub(super) fn tracking_info(&mut self) {
        let (off, is_on) = (Tracking::default(), self.tracking.is_some());
        let Tracking { mode, is_noloop, prefixes, target, has_exception, .. } =
            self.tracking.as_ref().unwrap_or(&off);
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
        self.reply.map(3);
        self.reply.bulk("flags");
        self.reply.set(flags.clone().count());
        flags.for_each(|(name, _)| self.reply.bulk(name));
        self.reply.bulk("redirect");
        self.reply.integer(self.redirect());
        self.reply.bulk("prefixes");
        self.reply.strings(prefixes);
    }

    /// Tracks the keys that a batch has read. Its replies must have been written.
    pub(super) async fn track(&self, mut report: Report) {
        let (trackers, id) = (&self.services.shared.trackers, self.info.id);
        trackers.release(id, &report);
        if report.is_incomplete {
            return trackers.invalidate(Invalidation::All, Some(id));
        }
        if report.reads.is_empty() {
            return;
        }
        if self.subscriptions(Kind::Broadcast) == 0 {
            trackers.remember(id, report.reads.keys());
        }
        let layout = self.services.api.layout();
        if layout.is_partitioned() {
            let foreign: WatchedKeys;
            let me = self.services.shared.census.node(self.services.api.as_ref());
            (report.reads, foreign) = report
                .reads
                .into_iter()
                .partition(|(key, _)| layout.is_owner(me, layout.shard_of_key(key)));
            trackers.repeat(id, foreign.keys(), self.read_since);
        }
        let reads = Arc::new(report.reads);
        let compared = Arc::clone(&reads);
        let changed = self.run_here(move |data| {
            compared.iter().map(|(key, seen)| seen.has_changed(data, key).into()).collect()
        });
        // Without an answer, all count as changed.
        let changed = changed.await.unwrap_or_default();
        let stale = reads.keys().enumerate().filter(|(place, _)| changed.get(*place) != Some(&0));
        let stale: Vec<_> = stale.map(|(_, key)| (key, None)).collect();
        trackers.invalidate(Invalidation::Keys(&stale), Some(id));
    }
}
