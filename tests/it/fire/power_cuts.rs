//! The power of a real file system is cut at random moments under load, and right after a graceful
//! stop: each policy keeps what it promises.
//!
//! `LALLY_TEST_SEED` repeats the moments, `LALLY_TEST_CUTS` sets the number of cuts per policy.

use std::time::{Duration, Instant};

use super::campaign::{report, side_by_side};
use super::disk::Disk;
use super::lally::Lally;
use super::server::{Kind, Outcome, Policy, Server};
use crate::results::{self, from_env, say};

/// The maximum age of a write that `everysec` may lose. The node only promises that all lost writes were
/// acknowledged within a span of this length, so this check also needs a disk that does not hang. The report
/// shows both figures.
const WINDOW: Duration = Duration::from_secs(2);

#[test]
#[ignore = "a campaign that needs root and e2fsprogs; run by make verify PARTS=power-cuts"]
fn power_cut_loses_no_more_than_fsync_policy_allows() {
    let (seed, cuts) = (results::seed(), from_env("LALLY_TEST_CUTS"));
    let began = Instant::now();
    let tallies = side_by_side(cuts.unwrap_or(4), seed, super::campaign::Campaign::cut);
    let report = report("Power cuts", &tallies, began.elapsed());
    if cuts.is_some() {
        say(&report);
    }
    results::keep("LALLY_CUTS_RESULT", || report.clone());
    let of_lally = tallies.iter().filter(|(kind, ..)| *kind == Kind::Lally).count();
    assert_eq!(of_lally, 3);
    for (_, policy, tally) in tallies.iter().filter(|(kind, ..)| *kind == Kind::Lally) {
        let may_lose = match policy {
            Policy::Always => tally.lost == 0,
            Policy::Everysec => tally.oldest <= WINDOW,
            // Any prefix is allowed. Other states count as disorder below.
            Policy::Never => true,
        };
        let broken = tally.lost_after_stop + tally.disorder.len() + tally.wrong.len();
        assert!(may_lose && broken == 0, "{policy}:\n{report}");
        assert!(tally.acknowledged > 20, "{policy}: the load was none\n{report}");
    }
}

/// A file's length and its data reach the device at different times. The first power cut leaves the log shorter
/// than the data in its last block. The second extends the log before the new data is on the device.
#[test]
#[ignore = "needs root and e2fsprogs; run by make test-system"]
fn lost_record_does_not_reappear_after_second_power_cut() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::mount(dir.path());
    let data = disk.root.join("data");
    let mut server = Lally::start(&data, Policy::Always).unwrap();
    let segment = data.join("log/0000000000000001.log");
    let length = || segment.metadata().unwrap().len();
    let put = |server: &Lally, key: &str| {
        assert_eq!(server.session().put(key, Some("v")), Outcome::Acknowledged);
        length()
    };
    let shorter = put(&server, "kept");
    let longer = put(&server, "lost");
    server.kill();
    disk.set_length(&segment, shorter);
    let holds = |server: &mut Lally| {
        server.restart().unwrap();
        let mut session = server.session();
        let held = ["kept", "lost"].map(|key| session.get(key).is_some());
        server.kill();
        held
    };
    assert_eq!(holds(&mut server), [true, false]);
    // The start has added a bound for the clock, which is shorter than the lost record.
    let end = length();
    assert!((shorter..longer).contains(&end), "{end}");
    disk.set_length(&segment, longer);
    let rest = std::fs::read(&segment).unwrap().split_off(usize::try_from(end).unwrap());
    assert!(rest.iter().all(|byte| *byte == 0), "{rest:?}");
    assert_eq!(holds(&mut server), [true, false], "what was lost is back");
}

/// A failed sync can leave pages in the cache that are marked clean but are not on the device. They read fine
/// until the next boot. A node that served them and appended after them would then lose both.
#[test]
#[ignore = "needs root and e2fsprogs; run by make test-system"]
fn startup_reads_log_from_device_not_page_cache() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::mount(dir.path());
    let data = disk.root.join("data");
    let mut server = Lally::start(&data, Policy::Always).unwrap();
    let segment = data.join("log/0000000000000001.log");
    let put = |server: &Lally, key: &str| {
        let stored = server.session().put(key, Some("v"));
        assert_eq!(stored, Outcome::Acknowledged);
        segment.metadata().unwrap().len()
    };
    let kept = put(&server, "kept");
    put(&server, "lost");
    server.kill();
    disk.lose(&segment, kept);
    server.restart().unwrap();
    put(&server, "after");
    let holds = |server: &Lally| {
        let mut session = server.session();
        ["kept", "lost", "after"].map(|key| session.get(key).is_some())
    };
    assert_eq!(holds(&server), [true, false, true]);
    server.kill();
    disk.power_on();
    server.restart().unwrap();
    assert_eq!(holds(&server), [true, false, true], "after the next boot");
}
