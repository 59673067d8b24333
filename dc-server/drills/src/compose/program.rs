//! The program for a container image, and the libraries that it needs in an image without other files.
//!
//! The libraries come from this machine. The program's own dynamic linker lists them, so no other tool is needed. In the
//! image, the linker keeps its path, and all other libraries are in [`LIBRARY_DIR`], wherever this machine has them.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
    process::Command,
};

use super::elf;

/// The image must have this directory in `LD_LIBRARY_PATH`.
pub(crate) const LIBRARY_DIR: &str = "/libraries";

#[derive(Debug)]
pub(crate) struct ImageProgram {
    path: PathBuf,
    pub(crate) bytes: Vec<u8>,
    /// `None` for a static program.
    linker: Option<PathBuf>,
}

/// A file of this machine, and its path in an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ImageFile {
    pub(crate) source: PathBuf,
    pub(crate) target: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    #[error("cannot read {path}")]
    Read { path: PathBuf, source: io::Error },
    #[error("{path} {reason}: specify the causeway binary for the containers with -binary")]
    Invalid { path: PathBuf, reason: &'static str },
    #[error(
        "cannot find the libraries of {path} on this machine: {reason}. Specify a static binary with -binary, or for \
         `topology render` an image that contains the libraries with -base"
    )]
    Libraries { path: PathBuf, reason: String },
}

impl ImageProgram {
    pub(crate) fn read(path: &Path) -> Result<Self, ProgramError> {
        let bytes =
            fs::read(path).map_err(|source| ProgramError::Read { path: path.into(), source })?;
        let linker = elf::dynamic_linker(&bytes)
            .map_err(|reason| ProgramError::Invalid { path: path.into(), reason })?;
        Ok(Self { path: path.into(), bytes, linker })
    }

    /// Returns the dynamic linker and the libraries; nothing for a static program.
    pub(crate) fn libraries(&self) -> Result<Vec<ImageFile>, ProgramError> {
        let Some(linker) = &self.linker else { return Ok(Vec::new()) };
        let error = |reason: String| ProgramError::Libraries { path: self.path.clone(), reason };

        // The linker would search a name without a directory among the libraries.
        let program = fs::canonicalize(&self.path).map_err(|source| error(source.to_string()))?;
        let listed = Command::new(linker).arg("--list").arg(program).output();
        let listed = listed.map_err(|source| error(format!("{}: {source}", linker.display())))?;
        if !listed.status.success() {
            return Err(error(String::from_utf8_lossy(&listed.stderr).trim().to_owned()));
        }

        let mut files = vec![ImageFile { source: linker.clone(), target: linker.clone() }];
        files.extend(String::from_utf8_lossy(&listed.stdout).lines().filter_map(parse_library));
        Ok(files)
    }
}

/// Parses a line such as `libc.so.6 => /lib/libc.so.6 (0x7f3a)`.
fn parse_library(line: &str) -> Option<ImageFile> {
    let (name, rest) = line.trim().split_once(" => ")?;
    let (source, _address) = rest.rsplit_once(" (")?;
    let target = Path::new(LIBRARY_DIR).join(Path::new(name).file_name()?);
    Some(ImageFile { source: source.into(), target })
}

/// Writes the files as a tar archive, which Docker unpacks into an image.
pub(crate) fn pack<W: Write>(files: &[ImageFile], output: W) -> io::Result<W> {
    let mut archive = tar::Builder::new(output);
    // A linker can leave holes in a program, and Docker rejects sparse entries.
    archive.sparse(false);
    for ImageFile { source, target } in files {
        archive
            .append_file(target.strip_prefix("/").unwrap_or(target), &mut File::open(source)?)?;
    }
    archive.into_inner()
}

#[cfg(test)]
mod tests {
    use tempfile::NamedTempFile;

    use super::*;

    #[test]
    fn libraries_keep_the_names_that_the_program_asks_for() {
        let listed = "\tlinux-vdso.so.1 (0x7ffd)\n\
                      \tlibc.so.6 => /opt/my tools/../lib/libc-2.36.so (0x7f3a)\n\
                      \t/lib64/ld-linux-x86-64.so.2 (0x7f3b)\n";
        let libc = ImageFile {
            source: "/opt/my tools/../lib/libc-2.36.so".into(),
            target: "/libraries/libc.so.6".into(),
        };
        assert_eq!(Vec::from_iter(listed.lines().filter_map(parse_library)), [libc]);
    }

    #[test]
    fn a_program_with_holes_is_packed_as_a_regular_file() {
        const LEN: u64 = 1 << 20;
        let program = NamedTempFile::new().unwrap();
        program.as_file().set_len(LEN).unwrap();
        let file = ImageFile { source: program.path().into(), target: "/causeway".into() };
        let packed = pack(&[file], Vec::new()).unwrap();
        let mut archive = tar::Archive::new(packed.as_slice());
        let entry = archive.entries().unwrap().next().unwrap().unwrap();
        assert_eq!((entry.header().entry_type(), entry.size()), (tar::EntryType::Regular, LEN));
    }
}
