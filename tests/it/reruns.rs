//! `.ci/test`: what fails is run once more, alone. Held to what cargo says of a tiny crate.

use std::fs;
use std::path::Path;
use std::process::Command;

/// `first` fails the first time that it runs, `twice` always, `ends` ends the whole program.
const TESTS: &str = r#"
fn is_first() -> bool {
    let mark = concat!(env!("CARGO_MANIFEST_DIR"), "/ran");
    let first = !std::path::Path::new(mark).exists();
    std::fs::write(mark, "").unwrap();
    first
}
fn is(name: &str) -> bool { std::env::var("FAILS").is_ok_and(|fails| fails == name) }
#[test] fn passes() {}
#[test] fn first() { println!("failures:\n    passes\n"); assert!(!is("first") || !is_first()); }
#[test] fn twice() { assert!(!is("twice")); }
#[test] fn ends() { if is("ends") { std::process::abort() } }
"#;

/// An example of the documentation that fails the first time.
const LIBRARY: &str = r#"
/// ```
/// let mark = concat!(env!("CARGO_MANIFEST_DIR"), "/ran");
/// let fails = std::env::var("FAILS").is_ok_and(|fails| fails == "example");
/// if fails && !std::path::Path::new(mark).exists() { std::fs::write(mark, "").unwrap(); panic!() }
/// ```
pub struct Documented;
#[test] #[ignore = "slow"] fn long() {}
"#;

/// Runs the tests of the crate: whether the run passes, and what it says last.
fn run(krate: &Path, fails: &str) -> (bool, String) {
    fs::remove_file(krate.join("ran")).ok();
    let cargo = env!("CARGO");
    let output = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.ci/test"))
        .args([cargo, "test", "--offline", "--no-fail-fast"])
        .current_dir(krate)
        .env("CARGO", cargo)
        .env("CARGO_TARGET_DIR", krate.join("target"))
        .env("FAILS", fails)
        .output()
        .unwrap();
    let said = String::from_utf8(output.stdout).unwrap();
    let last: Vec<_> = said.lines().rev().take(2).collect();
    (output.status.success(), last.into_iter().rev().collect::<Vec<_>>().join("\n"))
}

#[test]
fn what_fails_by_chance_is_listed_and_what_fails_twice_ends_or_does_not_compile_fails_the_run() {
    let dir = tempfile::tempdir().unwrap();
    let krate = dir.path();
    for folder in ["src", "tests"] {
        fs::create_dir(krate.join(folder)).unwrap();
    }
    let manifest = "[package]\nname = \"tiny\"\nedition = \"2024\"\n[workspace]\n";
    fs::write(krate.join("Cargo.toml"), manifest).unwrap();
    fs::write(krate.join("src/lib.rs"), LIBRARY).unwrap();
    fs::write(krate.join("tests/a.rs"), TESTS).unwrap();
    for (fails, passes, last) in [
        ("nothing", true, "SKIPPED: long (ignored, slow)\n5 passed, 0 failed, 1 skipped"),
        (
            "first",
            true,
            "FLAKY, failed and then passed alone: --test a first\n5 passed, 0 failed, 1 skipped",
        ),
        (
            "example",
            true,
            "FLAKY, failed and then passed alone: --doc src/lib.rs - Documented (line 2)\n5 passed, 0 failed, 1 skipped",
        ),
        ("twice", false, "FAILED: --test a twice\n4 passed, 1 failed, 1 skipped"),
        (
            "ends",
            false,
            "FAILED: cargo test --test a: ended without a list of failed tests\n1 passed, 1 failed, 1 skipped",
        ),
    ] {
        let (passed, said) = run(krate, fails);
        assert_eq!((passed, said.ends_with(last)), (passes, true), "{fails}: {said}");
    }
    fs::write(krate.join("tests/a.rs"), "no test").unwrap();
    let (passed, said) = run(krate, "nothing");
    assert!(!passed && said.ends_with("\n0 passed, 1 failed, 0 skipped"), "{said}");
}
