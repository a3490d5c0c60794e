//! `Campaign`: runs the seeds of one kind of simulation, and counts what they have covered.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::LocalBoxFuture;

use super::tests::number;
use super::world::{TAIL, World};
use crate::results;

/// On success, the counts named in [`Campaign::counted`]. On failure, the violations and the last events.
pub type Outcome = Result<Vec<u64>, (Vec<String>, String)>;

pub struct Campaign {
    pub title: &'static str,
    /// The environment variable that names the file for the result.
    pub result: &'static str,
    /// The test that repeats one seed.
    pub again: &'static str,
    /// What a run counts. The first number is that of answered requests.
    pub counted: &'static [&'static str],
    pub simulate: fn(&Arc<World>, u64) -> LocalBoxFuture<'_, Outcome>,
}

impl Campaign {
    fn run(&self, seed: u64, tail: usize) -> (Outcome, Arc<World>) {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_time().start_paused(true).build().unwrap().block_on(async {
            let world = World::new(seed, tail);
            ((self.simulate)(&world, seed).await, world)
        })
    }

    /// Runs a seed twice, and compares all events.
    pub fn replay(&self, seed: u64) {
        let [one, other] = [(); 2].map(|()| self.run(seed, usize::MAX).1);
        for (ours, theirs) in one.tail().lines().zip(other.tail().lines()) {
            assert_eq!(ours, theirs, "the first event that differs");
        }
        assert_eq!(one.fingerprint(), other.fingerprint());
    }

    /// Runs the seed in `LALLY_SIM_SEED`, and prints all events if it fails.
    pub fn run_one(&self) {
        if let Err((wrong, events)) = self.run(number("LALLY_SIM_SEED").unwrap_or(0), usize::MAX).0
        {
            panic!("{events}\n{}", wrong.join("\n"));
        }
    }

    /// Runs `LALLY_SIM_SEEDS` seeds from `LALLY_SIM_FIRST` on, on two threads.
    pub fn run_many(&self, default_seeds: u64) {
        let first = number("LALLY_SIM_FIRST").unwrap_or(1);
        let end = first + number("LALLY_SIM_SEEDS").unwrap_or(default_seeds);
        let next = AtomicU64::new(first);
        let work = || {
            let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
            let outcomes =
                seeds.take_while(|seed| *seed < end).map(|seed| (seed, self.run(seed, TAIL).0));
            // A campaign takes long, so each failure is shown at once.
            let show = |seed, wrong: &Vec<String>| eprintln!("seed {seed}: {wrong:?}");
            let outcomes = outcomes.map(|(seed, it)| (seed, it.map_err(|(wrong, _)| wrong)));
            outcomes
                .map(|(seed, it)| (seed, it.inspect_err(|it| show(seed, it))))
                .collect::<Vec<_>>()
        };
        let outcomes: BTreeMap<_, _> = std::thread::scope(|scope| {
            let other = scope.spawn(work);
            work().into_iter().chain(other.join().unwrap()).collect()
        });

        let counts = |at: usize| outcomes.values().flatten().map(move |counts| counts[at]);
        let lines = self.counted.iter().enumerate().map(|(at, what)| {
            let seeds = counts(at).filter(|count| *count > 0).count();
            format!("- {what}: {} in {seeds} seeds\n", counts(at).sum::<u64>())
        });
        let failed = outcomes.iter().filter_map(|(seed, it)| Some((seed, it.as_ref().err()?)));
        let failed: Vec<_> =
            failed.map(|(seed, wrong)| format!("seed {seed}: {wrong:?}")).collect();
        let summary = format!(
            "- seeds: {first} to {}\n- failed: {}\n{}",
            end - 1,
            failed.len(),
            lines.collect::<Vec<_>>().concat()
        );
        eprintln!("{summary}");
        let result = || format!("# {}, {}\n\n{summary}", self.title, results::date());
        results::keep(self.result, result);
        assert!(failed.is_empty(), "{}\nagain: LALLY_SIM_SEED=… {}", failed.join("\n"), self.again);
        assert!(counts(0).sum::<u64>() > (end - first) * 300, "clients got hardly anything done");
        for (at, what) in self.counted.iter().enumerate().filter(|_| end - first >= 10) {
            assert!(counts(at).any(|count| count > 0), "no {what}: nothing was checked about them");
        }
    }
}
