//! Reads configuration texts: HCL and JSON files, directories, and fragments from the command
//! line.
//!
//! The file extension determines the format, unless it is given explicitly. The format of a file
//! with another extension is detected from its content. Directories provide their `.hcl` and
//! `.json` files in alphabetical order; subdirectories are ignored. The file size is limited, so
//! that a wrong path, such as a disk or a log file, does not exhaust the memory.

use std::{
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
};

use api::{hcl, json_record::repeated_keys};
use primitives::text;
use serde_json::{Map, Value};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigTextError {
    #[error("{}: {message}", path.display())]
    Read { path: PathBuf, message: String },
    /// The text is not valid HCL or JSON.
    #[error("{location}: {message}")]
    Syntax {
        /// File, line and column.
        location: String,
        message: String,
    },
}

/// Maximum file size. Configurations have a few KiB, with many services a few MiB.
const FILE_LEN_MAX: u64 = 64 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigFormat {
    Hcl,
    Json,
}

impl ConfigFormat {
    pub fn from_name(name: &str) -> Option<Self> {
        match name {
            "hcl" => Some(Self::Hcl),
            "json" => Some(Self::Json),
            _ => None,
        }
    }

    fn from_path(path: &Path) -> Option<Self> {
        Self::from_name(path.extension()?.to_str()?)
    }

    fn detect(text: &str) -> Self {
        if text.trim_start().starts_with('{') { Self::Json } else { Self::Hcl }
    }
}

/// Configuration text and its source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceText {
    /// Name in errors and warnings: file path or flag.
    pub name: String,
    pub format: ConfigFormat,
    pub body: String,
}

/// Parsed text before its keys are validated.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ParsedSource {
    pub name: String,
    pub value: Value,
    /// Empty for JSON, whose parser reports no positions.
    pub positions: hcl::Positions,
}

impl ParsedSource {
    /// Returns the name of the source, with the line and column of a key if they are known.
    pub fn location(&self, path: &str) -> String {
        match self.positions.keys.get(path) {
            Some(at) => format!("{}:{at}", self.name),
            None => self.name.clone(),
        }
    }

    /// Names each block in the value of a key for error messages, for example `a.hcl:7:9: service 2`.
    pub fn block_locations(&self, path: &str, value: &Value) -> Vec<String> {
        let count = blocks(value).len();
        // The text has further blocks if a later value has replaced an earlier one.
        let starts = self.positions.blocks.get(path).filter(|starts| starts.len() == count);
        let location = |index: usize| match starts {
            Some(starts) => format!("{}:{}", self.name, starts[index]),
            None => self.location(path),
        };
        (0..count).map(|index| format!("{}: {path} {}", location(index), index + 1)).collect()
    }
}

impl SourceText {
    /// Selects the format by the file extension of `name`, or detects it from the content.
    pub fn new(name: &str, body: String) -> Self {
        let format =
            ConfigFormat::from_path(Path::new(name)).unwrap_or_else(|| ConfigFormat::detect(&body));
        Self { name: name.to_owned(), format, body }
    }

    pub fn parse(&self) -> Result<ParsedSource, ConfigTextError> {
        let syntax =
            |location: String, message: String| ConfigTextError::Syntax { location, message };
        let (value, positions) = match self.format {
            ConfigFormat::Hcl => {
                let document = hcl::parse(&self.body)
                    .map_err(|e| syntax(format!("{}:{}", self.name, e.at), e.message))?;
                (document.value, document.positions)
            }
            // As in Consul, an empty file contains no settings.
            ConfigFormat::Json if self.body.is_empty() => {
                (Value::Object(Map::new()), hcl::Positions::default())
            }
            ConfigFormat::Json => {
                let is_damaged = |line: &str| line.contains(char::REPLACEMENT_CHARACTER);
                if let Some(index) = self.body.lines().position(is_damaged) {
                    let location = format!("{}:{}", self.name, index + 1);
                    return Err(syntax(location, text::DAMAGED.to_owned()));
                }
                let value: Option<Value> =
                    serde_json::from_str(&self.body).map_err(|error| self.json_error(&error))?;
                (value.unwrap_or_else(|| Value::Object(Map::new())), hcl::Positions::default())
            }
        };
        if !value.is_object() {
            return Err(syntax(self.name.clone(), "expected an object".to_owned()));
        }
        Ok(ParsedSource { name: self.name.clone(), value, positions })
    }

    /// Parses a single record. Unlike in the settings of an agent, a later value does not override an earlier one.
    pub fn parse_record(&self) -> Result<Value, ConfigTextError> {
        let ParsedSource { value, positions, .. } = self.parse()?;
        if let Some((key, at)) = positions.repeated {
            let location = format!("{}:{at}", self.name);
            return Err(ConfigTextError::Syntax {
                location,
                message: repeated_keys::rejection(&key),
            });
        }
        if self.format == ConfigFormat::Json && !self.body.is_empty() {
            repeated_keys::check(&self.body).map_err(|error| self.json_error(&error))?;
        }
        Ok(value)
    }

    fn json_error(&self, error: &serde_json::Error) -> ConfigTextError {
        ConfigTextError::Syntax {
            location: format!("{}:{}:{}", self.name, error.line(), error.column()),
            message: json_error_message(&self.body, error),
        }
    }
}

/// Describes a syntax error without its position.
fn json_error_message(text: &str, error: &serde_json::Error) -> String {
    let line = text.lines().nth(error.line().saturating_sub(1)).unwrap_or_default();
    let rest = line.get(error.column().saturating_sub(1)..).unwrap_or_default();
    if ["//", "/*", "#"].iter().any(|start| rest.starts_with(start)) {
        return "JSON does not allow comments: remove the comment, or write the file in HCL"
            .to_owned();
    }
    let message = error.to_string().split(" at line ").next().unwrap_or_default().to_owned();
    match rest.chars().next() {
        // A full-width colon or a typographic quote looks like the expected character.
        Some(found) if !found.is_ascii() => {
            format!("{message}, found {found:?} (U+{:04X})", u32::from(found))
        }
        _ => message,
    }
}

/// Parses an object in HCL or JSON. Errors refer to the text as `name`. The file extension of
/// `name` selects the format; without one it is detected.
pub fn parse_value(name: &str, body: String) -> Result<Value, ConfigTextError> {
    SourceText::new(name, body).parse().map(|content| content.value)
}

/// Returns the blocks with one name. HCL allows several.
pub(crate) fn blocks(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(blocks) => blocks,
        block => std::slice::from_ref(block),
    }
}

/// Reads files and directories in the given order.
pub fn read(
    paths: &[PathBuf],
    format: Option<ConfigFormat>,
) -> Result<Vec<SourceText>, ConfigTextError> {
    let mut texts = Vec::new();
    for path in paths {
        let failed = |path: &Path, error: io::Error| ConfigTextError::Read {
            path: path.to_owned(),
            message: error.to_string(),
        };
        for file in config_files(path, format).map_err(|error| failed(path, error))? {
            texts.push(read_file(&file, format).map_err(|error| failed(&file, error))?);
        }
    }
    Ok(texts)
}

/// Returns the configuration files in a directory, or the path itself if it is no directory.
fn config_files(path: &Path, format: Option<ConfigFormat>) -> io::Result<Vec<PathBuf>> {
    if !fs::metadata(path)?.is_dir() {
        return Ok(vec![path.to_owned()]);
    }

    let mut files = Vec::new();
    for entry in fs::read_dir(path)? {
        let path = entry?.path();
        let is_config = format.is_some() || ConfigFormat::from_path(&path).is_some();
        if is_config && fs::metadata(&path).is_ok_and(|m| m.is_file()) {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

fn read_file(path: &Path, format: Option<ConfigFormat>) -> io::Result<SourceText> {
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(FILE_LEN_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_LEN_MAX {
        return Err(io::Error::other(format!("the file is larger than {FILE_LEN_MAX} bytes")));
    }
    let text = SourceText::new(&path.display().to_string(), text::decode_lossy(bytes));
    Ok(SourceText { format: format.unwrap_or(text.format), ..text })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_yields_sorted_configuration_files() {
        let dir = tempfile::tempdir().unwrap();
        for (name, body) in [("b.hcl", "server = true"), ("a.json", "{}"), ("c.txt", "?")] {
            fs::write(dir.path().join(name), body).unwrap();
        }
        fs::create_dir(dir.path().join("d.hcl")).unwrap();
        let texts = read(&[dir.path().to_owned()], None).unwrap();
        let read: Vec<_> = texts.iter().map(|t| (t.format, t.body.as_str())).collect();
        assert_eq!(read, [(ConfigFormat::Json, "{}"), (ConfigFormat::Hcl, "server = true")]);
    }

    #[test]
    fn format_of_other_extensions_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("consul.conf");
        for (body, format) in [(" {\"a\": 1}", ConfigFormat::Json), ("a = 1", ConfigFormat::Hcl)] {
            fs::write(&path, body).unwrap();
            assert_eq!(read(std::slice::from_ref(&path), None).unwrap()[0].format, format);
        }
        assert_eq!(read(&[path], Some(ConfigFormat::Json)).unwrap()[0].format, ConfigFormat::Json);
    }

    #[test]
    fn files_are_read_as_windows_programs_write_them() {
        let dir = tempfile::tempdir().unwrap();
        let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
        let json = "{\"domain\": \"a\"}";
        let hcl = "# a\r\ndomain = \"a\"\r\n";
        for (name, bytes) in [
            ("a.json", format!("\u{feff}{json}").into_bytes()),
            ("a.json", utf16(&format!("\u{feff}{json}"))),
            ("a.hcl", utf16(&format!("\u{feff}{hcl}"))),
        ] {
            let path = dir.path().join(name);
            fs::write(&path, &bytes).unwrap();
            let parsed = read(&[path], None).unwrap()[0].parse().unwrap();
            assert_eq!(parsed.value, serde_json::json!({ "domain": "a" }), "{name} {bytes:?}");
        }
    }

    #[test]
    fn empty_json_file_has_no_settings() {
        let parse = |body: &str| SourceText::new("a.json", body.to_owned()).parse();
        assert_eq!(parse("").unwrap().value, serde_json::json!({}));
        assert_eq!(parse("null").unwrap().value, serde_json::json!({}));
        assert!(parse("\n").is_err());
    }

    #[test]
    fn comment_in_json_is_named_as_the_cause() {
        let error = |body: &str| parse_value("a.json", body.to_owned()).unwrap_err().to_string();
        for body in ["// a\n{}", "{\n  # a\n}", "{\"ü\": 1 /* a */}", "{} // a"] {
            assert!(error(body).contains("JSON does not allow comments"), "{}", error(body));
        }
        assert_eq!(error(r#"{"a": "//",}"#), "a.json:1:12: trailing comma");
    }

    #[test]
    fn missing_file_error_names_the_path() {
        let error = read(&["/nowhere/x.hcl".into()], None).unwrap_err();
        assert!(error.to_string().starts_with("/nowhere/x.hcl: "), "{error}");
    }

    #[test]
    fn a_character_that_only_looks_like_json_is_shown() {
        let error = parse_value("a.json", "{\"a\"：1}".to_owned()).unwrap_err();
        assert_eq!(error.to_string(), "a.json:1:5: expected `:`, found '：' (U+FF1A)");
    }

    #[test]
    fn a_value_in_another_encoding_is_rejected_but_a_comment_is_not() {
        let parse = |name, bytes: &[u8]| parse_value(name, text::decode_lossy(bytes.to_vec()));
        let error = parse("a.json", b"{\n\"city\": \"K\xf6ln\"}").unwrap_err();
        assert_eq!(error.to_string(), "a.json:2: invalid character: save the file as UTF-8");
        assert!(parse("a.hcl", b"city = \"K\xf6ln\"").is_err());
        assert!(parse("a.hcl", b"# K\xf6ln\ncity = \"Cologne\"").is_ok());
    }

    #[test]
    fn a_record_with_a_repeated_key_is_rejected() {
        let parse = |body: &str| SourceText::new("a", body.to_owned()).parse_record();
        for (body, expected) in [
            (
                "Kind = \"k\" Name = \"a\"\nKind = \"k\" Name = \"b\"",
                "a:2:12: \"Name\" is set twice",
            ),
            ("Failover \"*\" { To = [\"a\"] To = [\"b\"] }", "a:1:27: \"To\" is set twice"),
            ("Sources { Name = \"a\" }\nSources = []", "a:2:1: \"Sources\" is set twice"),
            (r#"{"Sources": [{"Name": "a", "Name": "b"}]}"#, "a:1:33: \"Name\" is set twice"),
        ] {
            let error = parse(body).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
        assert!(parse(r#"{"a": [{"b": -1}, {"b": 0.5}], "b": null, "c": true}"#).is_ok());
    }
}
