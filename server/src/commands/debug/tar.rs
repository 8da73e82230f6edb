//! A tar archive of small files (POSIX `ustar`), readable by their owner alone.

const BLOCK_BYTES: usize = 512;

/// Where the checksum stands in a header; it counts as spaces there.
const CHECKSUM: std::ops::Range<usize> = 148..156;

/// An archive on its way.
#[derive(Default)]
pub(super) struct Archive(Vec<u8>);

impl Archive {
    /// Adds a file. Requires: `name` has at most 100 bytes.
    pub(super) fn add(&mut self, name: &str, text: &str, time_s: u64) {
        self.0.extend(header(name, text.len(), time_s));
        self.0.extend(text.as_bytes());
        self.pad();
    }

    /// All of it.
    pub(super) fn finish(mut self) -> Vec<u8> {
        self.0.extend([0; 2 * BLOCK_BYTES]);
        self.0
    }

    fn pad(&mut self) {
        self.0.resize(self.0.len().next_multiple_of(BLOCK_BYTES), 0);
    }
}

fn header(name: &str, bytes: usize, time_s: u64) -> [u8; BLOCK_BYTES] {
    let mut header = [0; BLOCK_BYTES];
    let mut put =
        |at: usize, text: &str| header[at..at + text.len()].copy_from_slice(text.as_bytes());
    assert!(name.len() <= 100);
    put(0, name);
    put(100, "0000600");
    put(108, "0000000"); // Nobody's: whoever unpacks it gets it.
    put(116, "0000000");
    put(124, &format!("{bytes:011o}"));
    put(136, &format!("{time_s:011o}"));
    put(156, "0");
    put(257, "ustar\x0000");
    header[CHECKSUM].fill(b' ');
    let sum: u32 = header.iter().map(|byte| u32::from(*byte)).sum();
    header[CHECKSUM].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
    header
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn archive_can_be_extracted_by_tar() {
        let dir = tempfile::tempdir().unwrap();
        let long = "ä\n".repeat(700);
        let mut archive = Archive::default();
        for (name, text) in [("a/one.txt", "one"), ("a/empty", ""), ("a/long", &*long)] {
            archive.add(name, text, 1_700_000_000);
        }
        let path = dir.path().join("x.tar");
        std::fs::write(&path, archive.finish()).unwrap();
        let unpacked =
            Command::new("tar").arg("-xf").arg(&path).arg("-C").arg(dir.path()).output().unwrap();
        assert!(unpacked.status.success() && unpacked.stderr.is_empty(), "{unpacked:?}");
        let read = |name: &str| std::fs::read_to_string(dir.path().join("a").join(name)).unwrap();
        assert_eq!(
            [read("one.txt"), read("empty"), read("long")],
            ["one".to_owned(), String::new(), long]
        );
    }
}
