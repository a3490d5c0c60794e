//! An ext4 file system in a file, whose power can be cut.
//!
//! `FS_IOC_SHUTDOWN` makes a mounted file system stop at once: what was not written to the device
//! stays unwritten for ever, as if the power had gone. It needs root and loop devices.
//!
//! What it cannot show: a device that reorders or tears what it was given, or that lies about what it
//! has synced. The device here is a file in the memory of a system that stays up.

use std::fs::File;
use std::io::{BufRead, BufReader, Lines, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use super::super::process::wait::{TIMEOUT, eventually};

/// The size of the image file. The file is sparse.
const BYTES: u64 = 1 << 30;

/// The block size of the file system.
const BLOCK_BYTES: u64 = 4_096;

/// How the power is cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cut {
    /// What the journal had in memory is lost.
    Hard,
    /// The journal is written first: sizes and names are ahead of what was synced.
    AfterJournal,
}

/// Mounted until dropped.
pub struct Disk {
    image: PathBuf,
    pub root: PathBuf,
}

impl Disk {
    /// Creates a disk image in `dir` and mounts it there.
    pub fn mount(dir: &Path) -> Self {
        let (image, root) = (dir.join("image"), dir.join("disk"));
        File::create(&image).unwrap().set_len(BYTES).unwrap();
        std::fs::create_dir(&root).unwrap();
        let made = run(
            "mkfs.ext4",
            &["-q", "-F", "-b", &BLOCK_BYTES.to_string(), &image.display().to_string()],
        );
        made.and_then(|()| attach(&image, &root))
            .expect("this test needs root, e2fsprogs and loop devices");
        Self { image, root }
    }

    /// Prepares a power switch for this disk in advance, so that the cut itself is instant.
    pub fn switch(&self) -> Switch {
        // FS_IOC_SHUTDOWN is _IOR('X', 125, __u32), linux/fs.h; perl is part of every Debian.
        let script = "open(F, '<', $ARGV[0]) or die $!; $| = 1; print \"ready\\n\"; \
                      ioctl(F, 0x8004587d, pack('I', <STDIN>)) or die $!; print \"done\\n\";";
        let mut command = Command::new("perl");
        command.args(["-e", script, &self.root.display().to_string()]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let says = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut switch = Switch { child, says };
        switch.hear("ready");
        switch
    }

    /// Remounts the disk after a power cut. No file on it may be open.
    pub fn power_on(&self) {
        self.mount_again_after(|| {});
    }

    /// Changes the length of a closed file without touching its data, as a power cut can.
    pub fn set_length(&self, file: &Path, bytes: u64) {
        let name = Path::new("/").join(file.strip_prefix(&self.root).unwrap());
        let request = format!("set_inode_field {} size {bytes}", name.display());
        let image = self.image.display().to_string();
        self.mount_again_after(|| run("debugfs", &["-w", "-R", &request, &image]).unwrap());
    }

    /// Zeroes `file` on the device from offset `from`, while the page cache keeps what was written. The file must
    /// fit in one block.
    pub fn lose(&self, file: &Path, from: u64) {
        // Otherwise it would be written once more.
        File::open(file).unwrap().sync_all().unwrap();
        File::open(&self.root).unwrap().sync_all().unwrap();
        let found = Command::new("filefrag").arg("-v").arg(file).output().unwrap();
        let found = String::from_utf8(found.stdout).unwrap();
        // "   0:        0..       0:      33281..     33281:      1: ..."
        let extent = found.lines().find_map(|line| line.trim().strip_prefix("0:"));
        let block = extent.and_then(|extent| extent.split(':').nth(1)?.split("..").next());
        let block: u64 = block.unwrap_or_else(|| panic!("{found}")).trim().parse().unwrap();
        let image = File::options().write(true).open(&self.image).unwrap();
        let rest = usize::try_from(BLOCK_BYTES - from).unwrap();
        image.write_all_at(&vec![0; rest], block * BLOCK_BYTES + from).unwrap();
    }

    fn mount_again_after(&self, change: impl FnOnce()) {
        let root = self.root.display().to_string();
        eventually("the disk is unmounted", TIMEOUT, || run("umount", &[&root]));
        // A mount namespace that was made meanwhile has a copy of the mount, which keeps the dead file system alive. The
        // next mount would get that one again. Removing the directory ends all copies (see mount_namespaces(7)).
        std::fs::remove_dir(&self.root).unwrap();
        std::fs::create_dir(&self.root).unwrap();
        change();
        attach(&self.image, &self.root).unwrap();
    }
}

/// Cuts the power of a disk, once.
pub struct Switch {
    child: Child,
    says: Lines<BufReader<ChildStdout>>,
}

impl Switch {
    /// Cuts the power. Once this returns, nothing more reaches the disk. Syncs during the cut cannot be trusted:
    /// ext4 has been seen to report success for data that was lost.
    pub fn cut(mut self, how: Cut) {
        let flag = if how == Cut::Hard { b"2\n" } else { b"1\n" };
        self.child.stdin.take().unwrap().write_all(flag).unwrap();
        self.hear("done");
    }

    fn hear(&mut self, word: &str) {
        assert_eq!(self.says.next().unwrap().unwrap(), word);
    }
}

impl Drop for Switch {
    /// Kills the helper process, because it keeps the root of the disk open.
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Lazily: the process of a test that failed may still be on it.
        if let Err(why) = run("umount", &["-l", &self.root.display().to_string()]) {
            eprintln!("{} is still mounted: {why}", self.root.display());
        }
    }
}

fn attach(image: &Path, root: &Path) -> Result<(), String> {
    let (image, root) = (image.display().to_string(), root.display().to_string());
    run("mount", &["-t", "ext4", "-o", "loop", &image, &root])
}

fn run(program: &str, args: &[&str]) -> Result<(), String> {
    let output = Command::new(program).args(args).output();
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(format!("{program}: {}", said.trim())) }
}

#[test]
#[ignore = "needs root and e2fsprogs; run by make test-system"]
fn power_cut_loses_unsynced_data() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::mount(dir.path());
    for (how, name) in [(Cut::Hard, "a"), (Cut::AfterJournal, "b")] {
        let (synced, unsynced) = (disk.root.join(name), disk.root.join(format!("{name}-unsynced")));
        std::fs::write(&synced, "synced").unwrap();
        File::open(&synced).unwrap().sync_all().unwrap();
        File::open(&disk.root).unwrap().sync_all().unwrap();
        std::fs::write(&unsynced, "unsynced").unwrap();
        disk.switch().cut(how);
        assert!(std::fs::write(disk.root.join("later"), "later").is_err());
        disk.power_on();
        assert_eq!(std::fs::read_to_string(&synced).unwrap(), "synced");
        let left = std::fs::read_to_string(&unsynced);
        assert!(left.as_ref().map_or(true, |text| text != "unsynced"), "{how:?}: {left:?}");
    }
}

/// Other tests make mount namespaces at any time.
#[test]
#[ignore = "needs root and e2fsprogs; run by make test-system"]
fn remount_works_while_other_namespace_holds_disk() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::mount(dir.path());
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", "echo ready; cat"]);
    let mut other = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let ready = BufReader::new(other.stdout.take().unwrap()).lines().next();
    assert!(ready.is_some(), "cannot create a mount namespace");
    disk.switch().cut(Cut::Hard);
    disk.power_on();
    let written = std::fs::write(disk.root.join("later"), "later");
    // This closes its input, so it ends.
    other.wait().unwrap();
    written.unwrap();
}
