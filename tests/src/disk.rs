//! A small file system for tests of full and read-only disks.
//!
//! Mounting needs root, so such tests have `#[ignore]`. `tests/run` includes them where it may
//! mount.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::Command;

/// A file system in memory that is unmounted on drop.
pub struct Disk(tempfile::TempDir);

impl Disk {
    /// Mounts an empty file system of this size.
    pub fn new(mebibytes: u32) -> Self {
        let disk = Self(tempfile::tempdir().expect("a folder"));
        let size = format!("size={mebibytes}m");
        assert!(
            disk.mount(&["-t", "tmpfs", "-o", &size, "tmpfs"]),
            "this test needs root to mount a file system"
        );
        disk
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Runs `mount` on the mount point, and returns whether it succeeded.
    pub fn mount(&self, args: &[&str]) -> bool {
        let mount = Command::new("mount").args(args).arg(self.path()).output();
        mount.is_ok_and(|done| done.status.success())
    }

    /// Consumes all free space with a filler file.
    pub fn fill(&self) {
        let mut file = File::create(self.path().join("hog")).expect("a file");
        while file.write_all(&[0; 65_536]).is_ok() {}
    }

    /// Releases the space that [`Self::fill`] consumed.
    pub fn free(&self) {
        fs::remove_file(self.path().join("hog")).expect("the disk was filled");
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.path()).output();
    }
}
