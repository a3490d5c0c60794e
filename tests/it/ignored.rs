//! A test that does not run must not count as passed.
//!
//! So no test returns early because something is missing. It is marked `#[ignore = "REASON; run by make TARGET"]`, and
//! fails if it is run without what it needs. These tests check that CI or `make nightly` runs each such target.

use std::collections::BTreeSet;
use std::fs;

use super::process::documents::{files, root};

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

/// The lines of all Rust files with tests, each with its place.
fn lines() -> Vec<(String, String)> {
    let paths =
        ["src", "tests/it"].into_iter().flat_map(|dir| files(&root().join(dir), "rs", true));
    let mut lines = Vec::new();
    for path in paths.filter(|path| !path.ends_with(file!())) {
        for (number, line) in (1..).zip(fs::read_to_string(&path).unwrap().lines()) {
            lines.push((format!("{}:{number}", path.display()), line.to_owned()));
        }
    }
    lines
}

/// The text between `start` and the next `end`.
fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

fn words(text: &str) -> BTreeSet<String> {
    text.split_whitespace().filter(|word| !["\\", "-"].contains(word)).map(str::to_owned).collect()
}

fn nightly_parts() -> BTreeSet<String> {
    words(between(&read("Makefile"), "\nPARTS ?=", "\n\n").unwrap())
}

#[test]
fn every_ignored_test_is_run_by_ci_or_by_make_nightly() {
    let (makefile, nightly, lines) = (read("Makefile"), nightly_parts(), lines());
    assert!(read(".ci/run").contains("make test-system"));
    for ((place, line), (_, next)) in lines.iter().zip(&lines[1..]) {
        if !line.trim_start().starts_with("#[ignore") {
            continue;
        }
        let target = between(line, "; run by make ", "\"]");
        let target = target.unwrap_or_else(|| panic!("{place}: name the make target that runs it"));
        assert!(
            target == "test-system" || nightly.contains(target),
            "{place}: nothing runs {target}"
        );
        let recipe = between(&makefile, &format!("\n{target}:"), "\n\n").unwrap();
        let name = between(next, "fn ", "(");
        let name = name.unwrap_or_else(|| panic!("{place}: the function must be on the next line"));
        let is_found_by_script = line.starts_with('#') && place.contains("tests/it/");
        let is_named =
            recipe.split_whitespace().any(|word| word.len() > 10 && name.starts_with(word));
        let is_run = recipe.contains("$(IGNORED)") && is_found_by_script
            || recipe.contains("--include-ignored") && is_named;
        assert!(is_run, "{place}: make {target} does not run {name}");
    }
}

#[test]
fn no_test_skips_itself() {
    let skips = |line: &str| line.contains("\"SKIPPED:") || line.contains("var_os(\"CI\")");
    // `reruns.rs` tests the script that lists ignored tests.
    let found =
        lines().into_iter().filter(|(place, line)| skips(line) && !place.contains("reruns.rs"));
    assert_eq!(found.collect::<Vec<_>>(), [], "use #[ignore]: see CONTRIBUTING.md");
}

#[test]
fn the_nightly_workflow_runs_all_parts_of_make_nightly() {
    let workflow = read(".github/workflows/nightly.yml");
    assert_eq!(words(between(&workflow, " parts:\n", "runs-on:").unwrap()), nightly_parts());
}
