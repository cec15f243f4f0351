//! A disk with sectors that cannot be read. It is an image with btrfs, which answers `EIO` for a block whose checksum
//! is wrong, until that block is written again.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;

use rustix::fs::{Advice, fadvise};

use super::run;
use crate::support::ScratchDir;

/// The size of the sparse disk image. Nodes keep a few hundred megabytes in reserve.
const SIZE: u64 = 4 << 30;
/// A marker begins at a multiple of its size, in its file and so in the image.
const MARKER_BYTES: usize = size_of::<u128>();

pub(super) struct Disk {
    scratch: ScratchDir,
    image: File,
}

impl Disk {
    /// What this machine lacks to mount such a disk, if anything.
    pub(super) fn missing_requirement() -> Option<&'static str> {
        let has_kernel = std::fs::read_to_string("/proc/filesystems").is_ok_and(|all| all.contains("btrfs"));
        let is_possible =
            rustix::process::geteuid().is_root() && has_kernel && Command::new("mkfs.btrfs").output().is_ok();
        (!is_possible).then_some("root, and btrfs (Debian: apt-get install btrfs-progs; modprobe btrfs)")
    }

    pub(super) fn mount() -> Disk {
        let scratch = ScratchDir::new("sectors");
        let path = scratch.0.join("image");
        let disk = Disk { image: File::create_new(&path).unwrap(), scratch };
        disk.image.set_len(SIZE).unwrap();
        std::fs::create_dir(disk.path()).unwrap();
        run(Command::new("mkfs.btrfs").arg("--quiet").arg(&path));
        // Otherwise small files are part of the metadata.
        run(Command::new("mount").args(["-o", "loop,max_inline=0"]).arg(&path).arg(disk.path()));
        disk
    }

    pub(super) fn path(&self) -> PathBuf {
        self.scratch.0.join("mounted")
    }

    /// Makes the block at an offset of a file unreadable. A random marker in that block shows where the image has it.
    pub(super) fn make_unreadable(&self, file: &File, offset: u64) {
        let marker = drachma::id::random().unwrap().to_be_bytes();
        let start = offset.min(file.metadata().unwrap().len() - MARKER_BYTES as u64) / MARKER_BYTES as u64
            * MARKER_BYTES as u64;
        file.write_all_at(&marker, start).and_then(|()| file.sync_all()).unwrap();
        let mut part = vec![0; 1 << 20];
        let found = (0..SIZE).step_by(part.len()).find_map(|begin| {
            self.image.read_exact_at(&mut part, begin).unwrap();
            Some(
                begin
                    + (part.as_chunks::<MARKER_BYTES>().0.iter().position(|chunk| *chunk == marker)? * MARKER_BYTES)
                        as u64,
            )
        });
        self.image.write_all_at(&[0; MARKER_BYTES], found.expect("the image has the mark")).unwrap();
        fadvise(file, 0, None, Advice::DontNeed).unwrap();
        let error = file.read_at(&mut [0], start).expect_err("the block is unreadable");
        assert_eq!(error.raw_os_error(), Some(rustix::io::Errno::IO.raw_os_error()));
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        drop(Command::new("umount").arg("--lazy").arg(self.path()).output());
    }
}
