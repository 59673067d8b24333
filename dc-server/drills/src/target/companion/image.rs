//! The image of the companions. It is made from the running program, so it needs no registry and always has the same
//! version as the drill.

use std::{io, path::Path, sync::Arc};

use certs::https::system_ca_file;
use tempfile::NamedTempFile;
use tokio::sync::Semaphore;

use crate::{
    VERSION,
    compose::program::{self, ImageFile, ImageProgram, LIBRARY_DIR},
    processes::containers::{CONCURRENT_COMMANDS_MAX, docker},
};

const NAME: &str = "causeway-companion";

#[derive(Debug, Clone)]
pub(crate) struct CompanionImage {
    tag: String,
    /// Limits the companions that start at the same time.
    pub(super) starts: Arc<Semaphore>,
}

impl CompanionImage {
    /// Imports the image of a program, unless Docker has it from an earlier drill.
    pub(crate) async fn provide(executable: &Path) -> io::Result<Self> {
        let program = ImageProgram::read(executable).map_err(io::Error::other)?;
        let tag = format!("{NAME}:{VERSION}-{:08x}", crc32fast::hash(&program.bytes));
        if docker(["image", "inspect", &tag]).await.is_ok() {
            return Ok(Self::tagged(tag));
        }

        let mut files = program.libraries().map_err(io::Error::other)?;
        files.push(ImageFile { source: executable.into(), target: "/causeway".into() });
        files.extend(system_ca_file().map(|file| ImageFile { source: file.clone(), target: file }));
        let archive = program::pack(&files, NamedTempFile::new()?)?;
        let environment = format!("--change=ENV LD_LIBRARY_PATH={LIBRARY_DIR}");
        docker(["import", &environment, &archive.path().to_string_lossy(), &tag]).await?;
        Ok(Self::tagged(tag))
    }

    pub(crate) fn tagged(tag: String) -> Self {
        Self { tag, starts: Arc::new(Semaphore::new(CONCURRENT_COMMANDS_MAX)) }
    }

    /// Returns the end of a `docker run` command.
    pub(crate) fn arguments(&self) -> [&str; 4] {
        [&self.tag, "/causeway", "drill", "companion"]
    }
}
