//! The files from which Compose builds the image of a project, and the name of that image.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use super::program::{self, ImageProgram, LIBRARY_DIR, ProgramError};
use crate::{
    VERSION,
    processes::{credentials::replace_file, error::ProcessesError},
};

/// Differs from the name of the released image, which has other files and settings.
const NAME: &str = "causeway-topology";

/// File names in the output directory.
pub(super) const DOCKERFILE: &str = "Dockerfile";
pub(super) const PROGRAM: &str = "causeway";
pub(super) const LIBRARIES: &str = "libraries.tar";

/// Docker's name for an image without files.
const EMPTY_IMAGE: &str = "scratch";

#[derive(Debug)]
pub(super) struct ProjectImage {
    program: Vec<u8>,
    /// A tar archive; `None` if the program is static, or if the base image has its libraries.
    libraries: Option<Vec<u8>>,
    dockerfile: String,
}

impl ProjectImage {
    /// A base image gets no libraries, because another dynamic linker would break its own programs.
    pub(super) fn new(binary: &Path, base: Option<&str>) -> Result<Self, ProgramError> {
        let program = ImageProgram::read(binary)?;
        let files = if base.is_some() { Vec::new() } else { program.libraries()? };
        let libraries = (!files.is_empty()).then(|| program::pack(&files, Vec::new())).transpose();
        let libraries = libraries.map_err(|source| ProgramError::Libraries {
            path: binary.into(),
            reason: source.to_string(),
        })?;

        let mut dockerfile = format!("ARG BASE={}\nFROM ${{BASE}}\n", base.unwrap_or(EMPTY_IMAGE));
        if libraries.is_some() {
            dockerfile += &format!("ADD {LIBRARIES} /\nENV LD_LIBRARY_PATH={LIBRARY_DIR}\n");
        }
        dockerfile += &format!("COPY {PROGRAM} /causeway\nENTRYPOINT [\"/causeway\"]\n");
        Ok(Self { program: program.bytes, libraries, dockerfile })
    }

    /// The tag depends on the content, so that a project never replaces the image of another one.
    pub(super) fn name(&self) -> String {
        let mut checksum = crc32fast::Hasher::new();
        checksum.update(&self.program);
        checksum.update(self.libraries.as_deref().unwrap_or_default());
        checksum.update(self.dockerfile.as_bytes());
        format!("{NAME}:{VERSION}-{:08x}", checksum.finalize())
    }

    pub(super) fn write(&self, dir: &Path) -> Result<(), ProcessesError> {
        replace_file(&dir.join(DOCKERFILE), self.dockerfile.as_bytes())?;
        // The private keys of the nodes stay out of the build context.
        let ignored = format!("*\n!{PROGRAM}\n!{LIBRARIES}\n");
        replace_file(&dir.join(".dockerignore"), ignored.as_bytes())?;
        if let Some(libraries) = &self.libraries {
            replace_file(&dir.join(LIBRARIES), libraries)?;
        }
        let path = dir.join(PROGRAM);
        fs::write(&path, &self.program)
            .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o755)))
            .map_err(|source| ProcessesError::File { path, source })
    }
}
