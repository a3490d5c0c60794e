//! A test that does not run must not count as passed.
//!
//! So no test returns early because something is missing. It is marked as ignored, and fails if it is run without what
//! it needs. The reason ends with `run by make test-system` or `run by make verify PARTS=NAME`. Both commands find their
//! tests by that mark, with the script `tests/ignored`.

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

#[test]
fn every_ignored_test_is_run_by_ci_or_by_make_verify() {
    let (verify, lines) = (read("tests/verify"), lines());
    assert!(read(".ci/run").contains("make test-system"));
    for ((place, line), (_, next)) in lines.iter().zip(&lines[1..]) {
        if !line.trim_start().starts_with("#[ignore") {
            continue;
        }
        let target = between(line, "; run by make ", "\"]").unwrap_or_default();
        let is_run = match target.strip_prefix("verify PARTS=") {
            Some(part) => verify.contains(&format!("Part(\"{part}\",")),
            None => target == "test-system",
        };
        assert!(is_run, "{place}: name make test-system, or a part of make verify");
        let is_top_level = line.starts_with('#') && place.contains("tests/it/");
        assert!(is_top_level, "{place}: the test must be at the top level of a file in tests/it");
        let is_function = next.starts_with("fn ") || next.starts_with("async fn ");
        assert!(is_function, "{place}: the function must be on the next line");
    }
}

#[test]
fn no_test_skips_itself() {
    let skips = |line: &str| line.contains("\"SKIPPED:") || line.contains("var_os(\"CI\")");
    let found = lines().into_iter().filter(|(_, line)| skips(line));
    assert_eq!(found.collect::<Vec<_>>(), [], "use #[ignore]: see CONTRIBUTING.md");
}
