//! Checks the generated shell completions and man pages with the shells and with groff.

use std::fs;
use std::process::Command;

use super::node::Setup;

/// What a command of the binary prints.
fn printed(args: &[&str]) -> String {
    let done = Setup::new().run_command(args);
    assert_eq!((done.code, done.stderr.as_str()), (Some(0), ""), "{args:?}");
    done.stdout
}

#[test]
#[ignore = "needs zsh and fish; run by make test-system"]
fn completion_scripts_are_valid_in_their_shells() {
    let place = tempfile::tempdir().unwrap();
    for (shell, check) in [("bash", "-n"), ("zsh", "-n"), ("fish", "--no-execute")] {
        let script = place.path().join(shell);
        fs::write(&script, printed(&["completions", shell])).unwrap();
        let read = Command::new(shell).arg(check).arg(&script).output().unwrap();
        assert!(read.status.success() && read.stderr.is_empty(), "{shell}: {read:?}");
    }
}

#[test]
fn bash_completes_commands_and_flags() {
    let place = tempfile::tempdir().unwrap();
    let script = place.path().join("lally.bash");
    fs::write(&script, printed(&["completions", "bash"])).unwrap();
    for (line, expected) in [
        ("lally con", "config"),
        ("lally config sh", "show"),
        ("lally config show --sou", "--sources"),
        ("lally get --conf", "--confirmed"),
        ("lally --http-p", "--http-port"),
    ] {
        let words: Vec<_> = line.split(' ').collect();
        let shell = format!(
            "source '{}'; COMP_WORDS=({line}); COMP_CWORD={last}; _lally lally '{word}' ''; \
             printf '%s\\n' \"${{COMPREPLY[@]}}\"",
            script.display(),
            last = words.len() - 1,
            word = words[words.len() - 1],
        );
        let done = Command::new("bash").args(["--norc", "-c", &shell]).output().unwrap();
        let offered = String::from_utf8(done.stdout).unwrap();
        assert!(offered.lines().any(|word| word == expected), "{line}: {offered}");
    }
}

#[test]
fn unknown_shell_error_lists_supported_shells() {
    Setup::new().run_command(["completions", "sh"]).refused(2, &["bash", "zsh", "fish"]);
    Setup::new().run_command(["completions"]).refused(2, &["SHELL"]);
}

#[test]
#[ignore = "needs groff and man; run by make test-system"]
fn man_pages_render_without_groff_warnings() {
    let place = tempfile::tempdir().unwrap();
    let dir = place.path().join("share/man1");
    assert_eq!(printed(&["man", "--dir", dir.to_str().unwrap()]), "");
    let mut names: Vec<_> = fs::read_dir(&dir)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    for name in ["lally.1", "lally-add.1", "lally-config-check.1", "lally-log-import.1"] {
        assert!(names.iter().any(|there| there == name), "{names:?}");
    }
    assert_eq!(printed(&["man"]), fs::read_to_string(dir.join("lally.1")).unwrap());
    for name in &names {
        let page = dir.join(name);
        let rendered = Command::new("groff")
            .args(["-man", "-Tutf8", "-ww", "-z"])
            .arg(&page)
            .output()
            .unwrap();
        assert!(rendered.status.success() && rendered.stderr.is_empty(), "{name}: {rendered:?}");
    }
    let page = dir.join("lally-config-show.1");
    let shown = Command::new("man").arg("-l").arg(&page).env("MANPAGER", "cat").output().unwrap();
    let text = String::from_utf8(shown.stdout).unwrap();
    assert!(shown.status.success() && text.contains("SYNOPSIS"), "{text}");
}

#[test]
fn man_command_fails_if_directory_is_unwritable() {
    let setup = Setup::new();
    fs::write(setup.dir().join("file"), "").unwrap();
    setup.run_command(["man", "--dir", "file/man1"]).refused(1, &["cannot write", "file/man1"]);
}
