//! `Terminal`: a shell into which a test pastes commands, as a person does.
//!
//! Variables and background jobs stay from one paste to the next. A command that fails ends the shell and the test.
//! Nothing is retried.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use super::node::BINARY;
use super::wait::{TIMEOUT, eventually};

/// Options that make `lally bench` end at once.
pub const SHORT_BENCH: &str = "--duration 200ms --warmup 0s --keys 100 --connections 4";

/// Printed after each paste.
const PROMPT: &str = "[prompt]";

/// A running `bash`. It is killed with all its jobs when it is dropped.
pub struct Terminal {
    shell: Child,
    /// The directory with the files `out` and `err`, which receive the shell's output.
    screen: TempDir,
}

impl Terminal {
    /// Puts `lally` into this directory.
    pub fn install(dir: &Path) {
        fs::create_dir_all(dir).unwrap();
        std::os::unix::fs::symlink(BINARY, dir.join("lally")).unwrap();
    }

    /// Opens a shell in this directory, which is also its home.
    pub fn open(dir: &Path) -> Self {
        let screen = TempDir::new().unwrap();
        let file = |name| File::create(screen.path().join(name)).unwrap();
        let shell = Command::new("bash")
            .args(["-e", "-o", "pipefail"])
            .current_dir(dir)
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap())
            .env("HOME", dir)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(file("out"))
            .stderr(file("err"))
            .spawn()
            .unwrap();
        Self { shell, screen }
    }

    /// Pastes commands and waits for the prompt. Returns their standard output.
    pub fn paste(&mut self, commands: &str) -> String {
        let before = self.read("out").len();
        // `bash -e` does not end if the first command of `a && b` fails.
        self.send(&format!("{commands}\n[ $? = 0 ]; echo '{PROMPT}'"));
        self.wait_for(commands, "out", before, PROMPT).replace(&format!("{PROMPT}\n"), "")
    }

    /// Starts a node in the foreground and waits until it logs this. Returns its log.
    pub fn start(&mut self, command: &str, logged: &str) -> String {
        let before = self.read("err").len();
        self.send(&format!("exec {command}"));
        self.wait_for(command, "err", before, logged)
    }

    fn send(&mut self, text: &str) {
        writeln!(self.shell.stdin.as_mut().unwrap(), "{text}").unwrap();
    }

    fn read(&self, file: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.screen.path().join(file)).unwrap()).into_owned()
    }

    fn wait_for(&mut self, commands: &str, file: &str, from: usize, text: &str) -> String {
        eventually(commands, TIMEOUT, || {
            let ended = self.shell.try_wait().unwrap();
            let printed = self.read(file).split_off(from);
            if printed.contains(text) {
                return Ok(printed);
            }
            let screen = format!("{printed}\n{}", self.read("err"));
            assert!(ended.is_none(), "{commands}\nended with {ended:?}:\n{screen}");
            Err(screen)
        })
    }

    /// Sends a signal to the shell and all its jobs, if any are left.
    fn signal(&self, name: &str) {
        let kill = format!("kill -{name} -- -{}", self.shell.id());
        Command::new("bash").args(["-c", &kill]).output().unwrap();
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        self.signal("KILL");
        self.shell.wait().ok();
    }
}
