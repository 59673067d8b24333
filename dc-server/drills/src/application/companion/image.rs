//! The image of the companions. It is made from the running program, so it needs no registry and always has the same
//! version as the drill.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use certs::https::system_ca_file;
use tempfile::NamedTempFile;
use tokio::{process::Command, sync::Semaphore};

use crate::{
    VERSION,
    compose::elf::{self, Linkage},
    processes::containers::{CONCURRENT_COMMANDS_MAX, docker, run_command},
};

const NAME: &str = "causeway-companion";

#[derive(Debug, Clone)]
pub(in crate::application) struct CompanionImage {
    tag: String,
    /// Limits the companions that start at the same time.
    pub(super) starts: Arc<Semaphore>,
}

impl CompanionImage {
    /// Imports the image of a program, unless Docker has it from an earlier drill.
    pub(in crate::application) async fn provide(executable: &Path) -> io::Result<Self> {
        let program = fs::read(executable)?;
        let tag = format!("{NAME}:{VERSION}-{:08x}", crc32fast::hash(&program));
        if docker(["image", "inspect", &tag]).await.is_ok() {
            return Ok(Self::tagged(tag));
        }
        let mut files = vec![(PathBuf::from("/causeway"), executable.to_owned())];
        files.extend(system_ca_file().map(|file| (file.clone(), file)));
        if elf::linkage(&program) == Ok(Linkage::Dynamic) {
            let listed = run_command(Command::new("ldd").arg(executable)).await?;
            let libraries = listed.split_whitespace().filter(|word| word.starts_with('/'));
            files.extend(libraries.map(|library| (library.into(), library.into())));
        }
        let archive = pack(&files)?;
        docker(["import", &archive.path().to_string_lossy(), &tag]).await?;
        Ok(Self::tagged(tag))
    }

    pub(in crate::application) fn tagged(tag: String) -> Self {
        Self { tag, starts: Arc::new(Semaphore::new(CONCURRENT_COMMANDS_MAX)) }
    }

    /// Returns the end of a `docker run` command.
    pub(in crate::application) fn arguments(&self) -> [&str; 4] {
        [&self.tag, "/causeway", "drill", "companion"]
    }
}

/// Returns a tar archive of files, each given by its path in the image and its source.
fn pack(files: &[(PathBuf, PathBuf)]) -> io::Result<NamedTempFile> {
    let mut archive = tar::Builder::new(NamedTempFile::new()?);
    // A linker can leave holes in a program, and Docker rejects sparse entries.
    archive.sparse(false);
    for (path, source) in files {
        archive.append_file(path.strip_prefix("/").unwrap_or(path), &mut File::open(source)?)?;
    }
    archive.into_inner()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_with_holes_is_packed_as_a_regular_file() {
        const LEN: u64 = 1 << 20;
        let program = NamedTempFile::new().unwrap();
        program.as_file().set_len(LEN).unwrap();
        let packed = pack(&[("/causeway".into(), program.path().to_owned())]).unwrap();
        let mut archive = tar::Archive::new(packed.reopen().unwrap());
        let entry = archive.entries().unwrap().next().unwrap().unwrap();
        assert_eq!((entry.header().entry_type(), entry.size()), (tar::EntryType::Regular, LEN));
    }
}
