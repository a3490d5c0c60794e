//! A small file system in memory, for tests that fill a disk.
//!
//! It needs root and the right to mount.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A tmpfs of a fixed size. It is unmounted on drop.
pub struct SmallDisk {
    root: PathBuf,
}

impl SmallDisk {
    /// Creates the directory `at` and mounts a tmpfs of `bytes` bytes on it.
    pub fn mount(at: &Path, bytes: u64) -> Self {
        fs::create_dir(at).unwrap();
        let options = format!("size={bytes},mode=0700");
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &options, "tmpfs"])
            .arg(at)
            .output()
            .is_ok_and(|output| output.status.success());
        assert!(mounted, "cannot mount a tmpfs: this test needs root");
        Self { root: at.to_owned() }
    }

    /// Occupies `bytes` bytes of the disk, until [freed](Self::free).
    pub fn take(&self, bytes: usize) {
        fs::write(self.ballast(), vec![0; bytes]).unwrap();
    }

    /// Takes all the space that is left.
    pub fn take_all(&self) {
        // Write until it fails. A tmpfs keeps what was written before the error.
        let whole = vec![0; 1 << 20];
        assert!(fs::write(self.ballast(), whole).is_err(), "the disk is larger than thought");
    }

    /// Gives the space back that was taken.
    pub fn free(&self) {
        fs::remove_file(self.ballast()).unwrap();
    }

    /// Makes the mount point read-only, even while files below it are open.
    pub fn make_read_only(&self) {
        let root = self.root.display().to_string();
        // A file system in use cannot be remounted read-only, but a bind mount of it can.
        for args in [["--bind", &root, &root].as_slice(), &["-o", "remount,bind,ro", &root]] {
            assert!(Command::new("mount").args(args).status().unwrap().success());
        }
    }

    fn ballast(&self) -> PathBuf {
        self.root.join("ballast")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because the node of a failed test may still use it. Repeat for stacked mounts.
        let unmount = || Command::new("umount").arg("-lq").arg(&self.root).status();
        while unmount().is_ok_and(|status| status.success()) {}
        let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();
        if mounts.contains(&self.root.display().to_string()) {
            eprintln!("{} is still mounted", self.root.display());
        }
    }
}
