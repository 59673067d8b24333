//! Tells from the ELF header whether a program needs a dynamic linker and libraries.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt, path::PathBuf};

use object::{
    LittleEndian,
    elf::{ELFMAG, FileHeader64},
    read::elf::{FileHeader, ProgramHeader},
};

/// Returns the dynamic linker of a program, or why the program is invalid. A static program has none.
pub fn dynamic_linker(program: &[u8]) -> Result<Option<PathBuf>, &'static str> {
    if !program.starts_with(&ELFMAG) {
        return Err("is not a Linux program");
    }
    let path = interpreter(program).map_err(|_| "is not a valid ELF file")?;
    Ok(path.map(|path| OsStr::from_bytes(path).into()))
}

/// Returns the path of the dynamic linker, if a program header names one.
fn interpreter(program: &[u8]) -> object::read::Result<Option<&[u8]>> {
    let header = FileHeader64::<LittleEndian>::parse(program)?;
    let endian = header.endian()?;
    let headers = header.program_headers(endian, program)?;
    headers.iter().find_map(|header| header.interpreter(endian, program).transpose()).transpose()
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Creates an ELF file with program headers of these types. That of the type 3 names the dynamic linker `/no/ld.so`.
    pub(in crate::compose) fn program(kinds: &[u32]) -> Vec<u8> {
        const LINKER: &[u8] = b"/no/ld.so\0";
        let mut bytes = vec![0; 64];
        bytes[..7].copy_from_slice(b"\x7fELF\x02\x01\x01");
        bytes[32] = 64;
        bytes[54] = 56;
        bytes[56] = u8::try_from(kinds.len()).unwrap();
        for kind in kinds {
            let mut header = [0; 56];
            header[..4].copy_from_slice(&kind.to_le_bytes());
            header[8..16].copy_from_slice(&(64 + 56 * kinds.len() as u64).to_le_bytes());
            header[32..40].copy_from_slice(&(LINKER.len() as u64).to_le_bytes());
            bytes.extend(header);
        }
        [&bytes, LINKER].concat()
    }

    #[test]
    fn dynamic_linker_is_recognised() {
        assert_eq!(dynamic_linker(&program(&[1, 2, 4])), Ok(None));
        assert_eq!(dynamic_linker(&program(&[6, 3, 1])), Ok(Some("/no/ld.so".into())));
        assert_eq!(dynamic_linker(b"#!/bin/sh\n"), Err("is not a Linux program"));
        let cut = &program(&[1, 2])[..100];
        assert_eq!(dynamic_linker(cut), Err("is not a valid ELF file"));
    }

    proptest! {
        #[test]
        fn arbitrary_files_are_handled(bytes: Vec<u8>) {
            let _result = dynamic_linker(&[b"\x7fELF\x02\x01\x01", &bytes[..]].concat());
        }
    }
}
