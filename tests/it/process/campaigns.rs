//! Campaigns of minutes or hours, by the commands of the documents, but small.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use super::documents::{block, root, run};
use super::turn::Turn;

/// How the blocks begin.
pub(super) const SYSCALLS: &str = "cargo test --test it -- --ignored every_system_call";
pub(super) const FAULTS: &str = "make faults";
pub(super) const SIMULATION: &str = "cargo test --test it simulation::";

/// What they write here.
const RESULT: &str = "docs/results/one.md";

/// Stands for `cargo` in them: runs the tests that are built, with as little as shows that they run and
/// write their result. Without one they are what runs with all the others anyway, so that it is enough to
/// find them.
const TESTS_THAT_ARE_BUILT: &str = r#"#!/usr/bin/env bash
filters=()
for word; do
    case $word in test | --profile | sim | --test | it | -- | --nocapture) ;; *) filters+=("$word") ;; esac
done
for result in LALLY_NET_RESULT LALLY_SIM_RESULT LALLY_SYSCALLS_RESULT; do
    [ -z "${!result:-}" ] || writes="$result=$PWD/$RESULT"
done
if [ -z "${writes:-}" ]; then
    "$TESTS" --list "${filters[@]}" | grep --quiet ': test$'
    exit
fi
exec env -u LALLY_SYSCALLS LALLY_SYSCALLS_ONLY=rename LALLY_SIM_SEEDS=5 LALLY_SIM_GRPC_SEEDS=1 \
    LALLY_NET_RUNS=1 LALLY_NET_SECONDS=8 "$writes" \
    "$TESTS" --nocapture --skip the_same_seed --skip partitioned --skip three_hundred "${filters[@]}"
"#;

/// Runs a block that is a campaign, which writes its results here.
fn run_campaign(block: &str) -> Result<(), String> {
    let dir = tempfile::tempdir().unwrap();
    let cargo = dir.path().join("cargo");
    fs::write(&cargo, TESTS_THAT_ARE_BUILT).unwrap();
    fs::set_permissions(&cargo, fs::Permissions::from_mode(0o755)).unwrap();
    fs::create_dir_all(dir.path().join("docs/results")).unwrap();
    fs::copy(root().join("Makefile"), dir.path().join("Makefile")).unwrap();
    let tests = std::env::current_exe().unwrap();
    let named = [("CARGO", &cargo), ("TESTS", &tests)];
    let mut env = named.map(|(name, path)| (name, path.display().to_string())).to_vec();
    // These small runs must not replace the results of a `make` that runs this test.
    let results = [("RESULT", RESULT), ("RESULTS", "docs/results"), ("MAKEFLAGS", "")];
    env.extend(results.map(|(name, value)| (name, value.to_owned())));
    run(block, dir.path(), &env)?;
    fs::metadata(dir.path().join(RESULT)).map(drop).map_err(|error| format!("{RESULT}: {error}"))
}

#[test]
#[ignore = "repeats campaigns and needs root; run by make test-long"]
fn the_campaigns_of_the_documents_run() {
    let _alone = Turn::alone();
    for begins in [SYSCALLS, FAULTS, SIMULATION] {
        run_campaign(&block("docs/testing.md", begins)).unwrap();
    }
}
