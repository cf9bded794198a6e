//! Files for the operator in the data directory. The store itself never reads or removes them.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use super::open::sync_dir;
use starling_storage::FilePart;

/// See [`starling_storage::Store::write_file`].
pub(super) fn write(dir: &Path, name: &str, part: &FilePart) -> io::Result<()> {
    let unfinished = dir.join(format!("{name}.part"));
    let write = || {
        let mut file = match part.is_first {
            true => File::create(&unfinished)?,
            false => File::options().append(true).open(&unfinished)?,
        };
        file.write_all(&part.bytes)?;
        if part.is_last {
            file.sync_all()?;
            fs::rename(&unfinished, dir.join(name))?;
            sync_dir(dir)?;
        }
        Ok(())
    };
    write().inspect_err(|_| drop(fs::remove_file(&unfinished)))
}

/// See [`starling_storage::Store::file_names`].
pub(super) fn names(dir: &Path) -> io::Result<Vec<String>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_appears_with_its_last_part_and_without_an_interrupted_attempt() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("f");
        for (text, is_first, is_last) in
            [("old", true, false), ("a", true, false), ("b", false, true)]
        {
            assert!(!file.exists());
            write(dir.path(), "f", &FilePart { bytes: text.into(), is_first, is_last }).unwrap();
        }
        assert_eq!(fs::read_to_string(file).unwrap(), "ab");
        assert_eq!(names(dir.path()).unwrap(), ["f"]);
    }
}
