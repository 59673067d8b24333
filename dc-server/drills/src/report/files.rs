//! Writes and reads the report files of drills.
//!
//! ```text
//!   DIR/report.html   for people: one file without external resources
//!   DIR/report.json   for scripts and comparisons
//!   DIR/junit.xml     for CI
//!   DIR/datacenters/  a page for each datacenter, if the drill took them in turn
//!   DIR/earlier/TIME/ the page and the JSON of each earlier run
//!   SET/index.html    overview of several drills, with links to their pages
//! ```
//!
//! Files are replaced atomically.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use host::files::new_file;
use time::{OffsetDateTime, macros::format_description};

use crate::report::{DatacenterReport, DrillReport, junit, page};

pub const PAGE: &str = "report.html";

pub const JSON: &str = "report.json";

pub const JUNIT: &str = "junit.xml";

pub const INDEX: &str = "index.html";

const DATACENTERS: &str = "datacenters";

const EARLIER: &str = "earlier";

/// Maximum depth of the search for reports.
const DEPTH_MAX: usize = 4;

/// Maximum number of reports that are read: twice the number of all drills on all plans, run five
/// times.
const REPORTS_MAX: usize = 1000;

/// Maximum size of a report: ten times that of an hour with ten datacenters.
const BYTES_MAX: u64 = 256 << 20;

/// Why reports could not be written or read.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    #[error("cannot write {}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error(
        "{} is not a drill report: specify a report.json or a directory of reports",
        path.display()
    )]
    NotAReport { path: PathBuf, source: serde_json::Error },
    #[error(
        "no report.json in {} or its subdirectories: specify a directory written by a drill",
        .0.display()
    )]
    NoReports(PathBuf),
    #[error("more than {REPORTS_MAX} reports in {}: specify a subdirectory", .0.display())]
    TooManyReports(PathBuf),
}

/// Writes the files of a report and creates the directory if necessary. Returns the path of the
/// page.
pub fn write(dir: &Path, report: &DrillReport) -> Result<PathBuf, FilesError> {
    let json = serde_json::to_string(report)
        .map_err(|error| FilesError::Write { path: dir.join(JSON), source: error.into() })?;
    replace_file(dir, JSON, &json)?;
    replace_file(dir, JUNIT, &junit::write(report))?;
    let path = replace_file(dir, PAGE, &page::write(report))?;

    for DatacenterReport { name, report } in &report.datacenters {
        replace_file(dir, &datacenter_page(name), &page::write(report))?;
    }
    Ok(path)
}

/// Moves the report in a directory to the subdirectory `earlier`. Returns whether there was one. Its JUnit file is not kept,
/// because CI systems read all such files that they find.
pub fn archive(dir: &Path) -> Result<bool, FilesError> {
    let Ok(written) = fs::metadata(dir.join(JSON)).and_then(|metadata| metadata.modified()) else {
        return Ok(false);
    };
    let format =
        format_description!("[year]-[month]-[day]T[hour][minute][second].[subsecond digits:3]Z");
    let name =
        OffsetDateTime::from(written).format(format).expect("the time has all parts of the format");
    let earlier = dir.join(EARLIER).join(name);

    let mut files = [JSON, PAGE, DATACENTERS].into_iter().filter(|name| dir.join(name).exists());
    let moved = fs::create_dir_all(&earlier)
        .and_then(|()| files.try_for_each(|name| fs::rename(dir.join(name), earlier.join(name))));
    let junit = dir.join(JUNIT);
    let moved = moved.and_then(|()| if junit.exists() { fs::remove_file(junit) } else { Ok(()) });
    moved.map(|()| true).map_err(|source| FilesError::Write { path: earlier, source })
}

/// Returns the names of the subdirectories in which runs of a drill have left reports: `NAME`, and `NAME-1` and so on of `-repeat`.
pub fn runs_of(set: &Path, drill: &str) -> Vec<String> {
    let entries = set.read_dir().into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let is_repetition = |name: &str| {
        name.rsplit_once('-')
            .is_some_and(|(start, number)| start == drill && number.parse::<usize>().is_ok())
            && read_one(&set.join(name).join(JSON)).is_ok_and(|report| report.drill == drill)
    };
    names.filter(|name| name == drill || is_repetition(name)).collect()
}

/// Returns the path of a datacenter's page, relative to the directory of the report.
pub(super) fn datacenter_page(name: &str) -> String {
    format!("{DATACENTERS}/{name}.html")
}

/// Writes the overview of several drills. `reports` has the name of each one's subdirectory.
pub fn write_index(dir: &Path, reports: &[(String, DrillReport)]) -> Result<PathBuf, FilesError> {
    replace_file(dir, INDEX, &page::index(reports))
}

/// Replaces a file atomically. Its permissions follow the umask.
fn replace_file(dir: &Path, name: &str, text: &str) -> Result<PathBuf, FilesError> {
    let path = dir.join(name);
    let written = fs::create_dir_all(path.parent().unwrap_or(dir))
        .and_then(|()| new_file::replace(&path, text.as_bytes(), 0o666));
    match written {
        Ok(()) => Ok(path),
        Err(source) => Err(FilesError::Write { path, source }),
    }
}

/// Reads a report file, or all reports in a directory and its subdirectories.
pub fn read(path: &Path) -> Result<Vec<DrillReport>, FilesError> {
    if !fs::metadata(path).map_err(|source| read_error(path, source))?.is_dir() {
        return Ok(vec![read_one(path)?]);
    }
    let mut files = Vec::new();
    find(path, DEPTH_MAX, &mut files)?;
    if files.is_empty() {
        return Err(FilesError::NoReports(path.to_owned()));
    }
    if files.len() > REPORTS_MAX {
        return Err(FilesError::TooManyReports(path.to_owned()));
    }
    files.iter().map(|file| read_one(file)).collect()
}

fn read_error(path: &Path, source: io::Error) -> FilesError {
    FilesError::Read { path: path.to_owned(), source }
}

fn read_one(path: &Path) -> Result<DrillReport, FilesError> {
    let len = fs::metadata(path).map_err(|source| read_error(path, source))?.len();
    if len > BYTES_MAX {
        let source = io::Error::new(io::ErrorKind::FileTooLarge, format!("{len} bytes"));
        return Err(read_error(path, source));
    }
    let text = fs::read(path).map_err(|source| read_error(path, source))?;
    serde_json::from_slice(&text)
        .map_err(|source| FilesError::NotAReport { path: path.to_owned(), source })
}

/// Finds the latest reports, sorted by name.
fn find(dir: &Path, depth: usize, found: &mut Vec<PathBuf>) -> Result<(), FilesError> {
    let entries = fs::read_dir(dir).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let mut paths: Vec<PathBuf> =
        entries.map_err(|source| read_error(dir, source))?.iter().map(fs::DirEntry::path).collect();
    paths.sort();
    for path in paths {
        if found.len() > REPORTS_MAX {
            return Ok(());
        }
        // Symbolic links may lead back up.
        let is_dir = path.symlink_metadata().is_ok_and(|metadata| metadata.is_dir());
        let has_earlier_runs = path.ends_with(EARLIER) && !path.join(JSON).exists();
        if is_dir && depth > 0 && !has_earlier_runs {
            find(&path, depth - 1, found)?;
        } else if !is_dir && path.file_name().is_some_and(|name| name == JSON) {
            found.push(path);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::sample;

    #[test]
    fn reports_round_trip_through_files() {
        let dir = tempfile::tempdir().unwrap();
        let report = sample::report();
        for name in ["a", "b"] {
            let page = write(&dir.path().join(name), &report).unwrap();
            assert_eq!(page, dir.path().join(name).join(PAGE));
        }
        assert_eq!(read(dir.path()).unwrap(), [report.clone(), report.clone()]);
        assert_eq!(read(&dir.path().join("a").join(JSON)).unwrap(), [report]);
        let mut names: Vec<_> =
            fs::read_dir(dir.path().join("a")).unwrap().map(|e| e.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(names, [JUNIT, PAGE, JSON]);
    }

    #[test]
    fn earlier_reports_are_kept_apart_from_the_latest() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!archive(dir.path()).unwrap());
        let reports = [1, 2].map(|seed| DrillReport { seed, ..sample::report() });
        write(dir.path(), &reports[0]).unwrap();
        assert!(archive(dir.path()).unwrap());
        write(dir.path(), &reports[1]).unwrap();
        assert_eq!(read(&dir.path().join(EARLIER)).unwrap(), reports[..1]);
        assert_eq!(read(dir.path()).unwrap(), reports[1..]);
    }

    #[test]
    fn index_links_to_each_report() {
        let dir = tempfile::tempdir().unwrap();
        let path = write_index(dir.path(), &[("lose-1".to_owned(), sample::report())]).unwrap();
        let page = fs::read_to_string(path).unwrap();
        assert!(page.contains("href=\"lose-1/report.html\""), "{page}");
    }

    #[test]
    fn errors_name_the_file_and_what_to_do() {
        let dir = tempfile::tempdir().unwrap();
        let error = read(dir.path()).unwrap_err().to_string();
        assert!(error.contains("specify a directory"), "{error}");
        fs::write(dir.path().join(JSON), "{}").unwrap();
        let error = read(dir.path()).unwrap_err().to_string();
        assert!(error.contains("report.json is not a drill report"), "{error}");
        let error = write(&dir.path().join(JSON), &sample::report()).unwrap_err().to_string();
        assert!(error.starts_with("cannot write"), "{error}");
    }
}
