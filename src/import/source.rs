//! The input of an import: a file or stdin, decompressed if necessary.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, stdin};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use flate2::read::MultiGzDecoder;

/// The first bytes of compressed files.
const GZIP: [u8; 2] = [0x1f, 0x8b];
const ZSTD: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

const BUFFER_BYTES: usize = 1 << 20;

/// Bytes that are read once, from the first to the last.
pub(super) type Input = Box<dyn BufRead + Send>;

/// A file that can be read as often as needed.
#[derive(Clone, Debug)]
pub(super) struct Source {
    file: Arc<File>,
}

impl Source {
    /// Opens a file, or stdin if there is no path. A pipe is copied, because it can be read only once.
    pub(super) fn open(path: Option<&Path>) -> anyhow::Result<Self> {
        let Some(path) = path else { return Self::copy_of(stdin()) };
        ensure!(
            !path.is_dir(),
            "{} is a folder: name a file. For DynamoDB's export, join the files: cat data/*.json.gz | starling import \
             BUCKET --key FIELD",
            path.display()
        );
        let file = File::open(path).with_context(|| format!("can't open {}", path.display()))?;
        if path.is_file() { Ok(Self { file: Arc::new(file) }) } else { Self::copy_of(file) }
    }

    /// Copies an input to a temporary file, which has no name and disappears with the process.
    pub(super) fn copy_of(mut input: impl Read) -> anyhow::Result<Self> {
        let failed =
            "can't copy the input to a temporary file; set TMPDIR to a folder with free space";
        let mut file = tempfile::tempfile().context(failed)?;
        io::copy(&mut input, &mut file).context(failed)?;
        Ok(Self { file: Arc::new(file) })
    }

    /// Whether the file has no bytes, not even those of a compression.
    pub(super) fn is_empty(&self) -> io::Result<bool> {
        Ok(self.file.metadata()?.len() == 0)
    }

    /// Reads the file from its start.
    pub(super) fn read(&self) -> anyhow::Result<Input> {
        unpack(FromStart { file: Arc::clone(&self.file), offset: 0 })
    }
}

/// Reads the first bytes of an input, which tell its format.
pub(super) fn first_bytes(input: Input) -> anyhow::Result<Vec<u8>> {
    let mut first = Vec::new();
    input.take(4 << 10).read_to_end(&mut first).map_err(unreadable)?;
    Ok(first)
}

pub(super) fn unreadable(error: io::Error) -> anyhow::Error {
    let is_cut = error.kind() == ErrorKind::UnexpectedEof;
    anyhow::Error::new(error).context(if is_cut {
        "the file is cut off"
    } else {
        "can't read the file"
    })
}

/// Reads a file at its own offset. Cloned file handles share one offset, so they can't read independently.
struct FromStart {
    file: Arc<File>,
    offset: u64,
}

impl Read for FromStart {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.file.read_at(buffer, self.offset)?;
        self.offset += bytes as u64;
        Ok(bytes)
    }
}

fn unpack(input: impl Read + Send + 'static) -> anyhow::Result<Input> {
    let mut input = Box::new(BufReader::with_capacity(BUFFER_BYTES, input));
    let unpacked: Box<dyn Read + Send> = match input.fill_buf().map_err(unreadable)? {
        first if first.starts_with(&GZIP) => Box::new(MultiGzDecoder::new(input)),
        first if first.starts_with(&ZSTD) => Box::new(zstd::Decoder::with_buffer(input)?),
        _ => return Ok(input),
    };
    Ok(Box::new(BufReader::with_capacity(BUFFER_BYTES, unpacked)))
}

#[cfg(test)]
mod tests {
    use std::io::{Cursor, Write as _};

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    fn read(bytes: Vec<u8>) -> io::Result<String> {
        let mut text = String::new();
        unpack(Cursor::new(bytes)).expect("its start").read_to_string(&mut text).map(|_| text)
    }

    fn gzip(text: &str) -> Vec<u8> {
        let mut packed = GzEncoder::new(Vec::new(), Compression::default());
        packed.write_all(text.as_bytes()).expect("written");
        packed.finish().expect("packed")
    }

    fn zstd(text: &str) -> Vec<u8> {
        let mut packed = zstd::Encoder::new(Vec::new(), 1).expect("a valid level");
        packed.include_checksum(true).expect("a valid option");
        packed.write_all(text.as_bytes()).expect("written");
        packed.finish().expect("packed")
    }

    #[test]
    fn compressed_files_are_unpacked_whole() {
        let skipped = [0x50, 0x2a, 0x4d, 0x18, 3, 0, 0, 0, 1, 2, 3].to_vec();
        for (bytes, text) in [
            (b"".to_vec(), ""),
            (b"a".to_vec(), "a"),
            (b"plain text".to_vec(), "plain text"),
            ([gzip("one, "), gzip("two")].concat(), "one, two"),
            ([zstd("one, "), skipped, zstd(""), zstd("two")].concat(), "one, two"),
        ] {
            assert_eq!(read(bytes).expect(text), text);
        }
    }

    #[test]
    fn damaged_and_cut_off_files_are_refused() {
        let text = "a longer text, so that there is something to cut off";
        for whole in [gzip(text), zstd(text)] {
            assert_eq!(read(whole.clone()).expect("whole"), text);
            for length in [whole.len() - 1, whole.len() / 2, 5] {
                assert!(read(whole[..length].to_vec()).is_err(), "{length} of {}", whole.len());
            }
            let mut damaged = whole;
            let at = damaged.len() - 2;
            damaged[at] ^= 1;
            assert!(read(damaged).is_err(), "a wrong checksum");
        }
    }

    #[test]
    fn a_file_can_be_read_several_times_at_once() {
        let source = Source::copy_of(&b"some text"[..]).expect("copied");
        let mut inputs = [source.read().expect("opened"), source.read().expect("opened")];
        for input in &mut inputs {
            let mut text = String::new();
            input.read_to_string(&mut text).expect("read");
            assert_eq!(text, "some text");
        }
    }
}
