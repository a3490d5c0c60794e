//! Checks with `strace` that renamed files survive a power cut. The data must be synced before the rename,
//! and the directory right after it, before anything else is done.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::node::Setup;
use super::wait::{TIMEOUT, eventually, is};

/// Reads the strace output in `at`: one string per thread, one system call per line.
fn threads(at: &Path) -> Vec<String> {
    let files = fs::read_dir(at).unwrap().map(|file| file.unwrap().path());
    files.map(|file| fs::read_to_string(file).unwrap()).collect()
}

/// Runs a node under strace, writes a key and stops the node. Returns the system calls of each thread.
/// The traces are written to a directory called `name`.
fn trace(setup: &Setup, name: &str) -> Vec<String> {
    let at = setup.dir().join(name);
    fs::create_dir(&at).unwrap();
    let prefix = at.join("calls").display().to_string();
    let calls = "trace=openat,fsync,fdatasync,rename,renameat,renameat2,mkdir,mkdirat";
    // Detached (-D), so that signals reach the node; paths of descriptors shown (-y).
    let wrapper = ["strace", "-D", "-ff", "-y", "-s", "4096", "-e", calls, "-o", &prefix];
    let mut node = setup.clone().under(wrapper).start_ready();
    node.client().add("k", name).succeeded();
    assert_eq!(node.terminate(), Some(0));
    eventually("the trace is complete", TIMEOUT, || {
        is(
            threads(&at).iter().all(|calls| calls.contains("+++ exited with")),
            "a thread has not ended",
        )
    });
    threads(&at)
}

/// The quoted path at index `number` in an strace line.
fn quoted(call: &str, number: usize) -> PathBuf {
    call.split('"').nth(2 * number + 1).unwrap_or_default().into()
}

/// The path of the file descriptor in an strace line.
fn descriptor(call: &str) -> PathBuf {
    call.split(['<', '>']).nth(1).unwrap_or_default().into()
}

fn is_sync(call: &str) -> bool {
    call.starts_with("fsync(") || call.starts_with("fdatasync(")
}

/// Checks the sync order for files below `data`, and returns how many names were made durable.
fn names_made_durable(threads: &[String], data: &Path) -> usize {
    // One thread fills a draft directory, and another renames it.
    let calls = threads.iter().flat_map(|calls| calls.lines());
    let synced = calls.filter(|call| is_sync(call)).map(descriptor);
    let drafts = synced.filter(|path| path.extension().is_some_and(|ending| ending == "draft"));
    let filled = drafts.map(|draft| draft.with_extension("new")).collect();
    threads.iter().map(|calls| names_made_durable_by(calls, data, &filled)).sum()
}

/// Checks and counts the durable names of one thread. `filled` are directories synced before their rename.
fn names_made_durable_by(calls: &str, data: &Path, filled: &BTreeSet<PathBuf>) -> usize {
    let mut synced = BTreeSet::new();
    let mut unsynced: Option<PathBuf> = None;
    let mut names = 0;
    for call in calls.lines().filter(|call| !call.contains(" = -1 ")) {
        if is_sync(call) {
            let path = descriptor(call);
            if unsynced.as_ref() == Some(&path) {
                unsynced = None;
                names += 1;
            }
            synced.insert(path);
        } else if call.starts_with("rename") || call.starts_with("mkdir") {
            let is_rename = call.starts_with("rename");
            let made = quoted(call, usize::from(is_rename));
            // A draft does not matter until it is renamed.
            let is_draft = made.extension().is_some_and(|ending| ending == "draft");
            if !made.starts_with(data) || made == data || is_draft {
                continue;
            }
            assert_eq!(unsynced, None, "not synced before the next one: {call}");
            let source = quoted(call, 0);
            // Files that are moved aside were synced by an earlier process, or are unchanged.
            if is_rename && source.extension().is_some_and(|ending| ending == "new") {
                let is_synced = synced.contains(&source) || filled.contains(&source);
                assert!(is_synced, "renamed before it was synced: {call}");
            }
            unsynced = made.parent().map(Path::to_owned);
        }
    }
    assert_eq!(unsynced, None, "a directory was never synced");
    names
}

#[test]
#[ignore = "needs strace; run by make test-system"]
fn renames_in_data_directory_are_synced_before_next_step() {
    let setup = Setup::new();
    // Absolute, so that names are written as descriptors are shown.
    let data = setup.dir().canonicalize().unwrap().join("data");
    let setup = setup.args(["--data-dir", &data.display().to_string()]);
    let count = |threads: &[String]| names_made_durable(threads, &data);
    // The directory of the log, its first segment, and the metadata.
    let first = count(&trace(&setup, "first"));
    assert!(first >= 4, "{first}");
    let again = count(&trace(&setup, "again"));
    assert!(again >= 2, "{again}");
    // The log moved aside, and a new one.
    let fresh = count(&trace(&setup.clone().args(["--fresh"]), "fresh"));
    assert!(fresh > again, "{fresh}");
    let aside = fs::read_dir(&data).unwrap().map(|file| file.unwrap().path());
    let aside = aside.filter(|path| path.to_string_lossy().contains(".bak-")).max().unwrap();
    let replay = setup.clone().args(["--replay-log", &aside.display().to_string()]);
    let replayed = count(&trace(&replay, "replayed"));
    assert!(replayed > again, "{replayed}");
}

#[test]
fn trace_check_detects_missing_fsync() {
    let data = Path::new("/d");
    let good = "openat(AT_FDCWD</w>, \"/d/a.new\", O_WRONLY) = 3</d/a.new>\n\
                fsync(3</d/a.new>) = 0\n\
                rename(\"/d/a.new\", \"/d/a\") = 0\n\
                openat(AT_FDCWD</w>, \"/d\", O_RDONLY) = 4</d>\n\
                fsync(4</d>) = 0\n";
    let check = |calls: &str| names_made_durable(&[calls.to_owned()], data);
    assert_eq!(check(good), 1);
    let missing = ["fsync(3</d/a.new>) = 0\n", "fsync(4</d>) = 0\n"];
    let bad = missing.map(|call| good.replace(call, ""));
    for calls in bad.into_iter().chain(["mkdir(\"/d/log\", 0777) = 0\n".to_owned()]) {
        std::panic::catch_unwind(|| check(&calls)).unwrap_err();
    }
}
