//! Prints ACL records in Consul's formats.

use base64::{Engine, engine::general_purpose::STANDARD};
use data_encoding::HEXLOWER;
use host::log::escape::escape;
use serde_json::{Map, Value};

use super::record::{Field, FieldValue, RecordKind, Shown};
use crate::{
    Invocation, JSON_INDENT,
    response::{joined, plain, text},
};

/// Width of the labels in lists with headings.
const LISTED_LABEL_WIDTH: usize = 14;

const INDENT: &str = "   ";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum View {
    Details,
    Listed,
}

/// Prints a record in the format of the flags.
pub(super) fn print(
    call: &mut Invocation<'_>,
    kind: &RecordKind,
    record: &Value,
) -> anyhow::Result<()> {
    if call.wants_json()? {
        call.print_indented(record, JSON_INDENT)
    } else {
        call.print(details(kind, record, call.args.is_set("meta")).join("\n"))
    }
}

/// Prints a list of records in the format of the flags.
pub(super) fn print_list(
    call: &mut Invocation<'_>,
    kind: &RecordKind,
    records: &Value,
) -> anyhow::Result<()> {
    if call.wants_json()? {
        return call.print_indented(records, JSON_INDENT);
    }
    let with_metadata = call.args.is_set("meta");
    for (i, record) in records.as_array().into_iter().flatten().enumerate() {
        let Some(heading) = kind.heading else {
            let separator = if i > 0 { "\n" } else { "" };
            call.print(format!("{separator}{}", details(kind, record, with_metadata).join("\n")))?;
            continue;
        };

        call.print(format!("{}:", text(record, heading)))?;
        for field in kind.fields.iter().filter(|field| field.name != heading) {
            for line in lines(field, record, LISTED_LABEL_WIDTH, View::Listed, with_metadata) {
                call.print(format!("{INDENT}{line}"))?;
            }
        }
    }
    Ok(())
}

/// Formats a single record.
pub(super) fn details(kind: &RecordKind, record: &Value, with_metadata: bool) -> Vec<String> {
    let fields = kind.fields.iter();
    fields
        .flat_map(|field| lines(field, record, kind.label_width, View::Details, with_metadata))
        .collect()
}

fn lines(
    field: &Field,
    record: &Value,
    width: usize,
    view: View,
    with_metadata: bool,
) -> Vec<String> {
    let value = &record[field.name];
    let is_shown = match field.shown {
        Shown::Always => true,
        Shown::IfSet => is_set(value),
        Shown::AsMetadata => with_metadata,
        Shown::InDetails => view == View::Details,
        Shown::Never => false,
    };
    if !is_shown {
        return Vec::new();
    }
    let line =
        |text: String| vec![format!("{:<width$}{}", format!("{}: ", field.label), escape(&text))];
    let heading = format!("{}:", field.label);
    match field.value {
        FieldValue::Text | FieldValue::TextOr(_) | FieldValue::Secret | FieldValue::Boolean => {
            line(plain(value))
        }
        FieldValue::Time => line(go_time(&plain(value))),
        FieldValue::Hash => line(hexadecimal(&plain(value))),
        FieldValue::Texts => line(joined(value)),
        FieldValue::Variables => line(variables(value)),
        FieldValue::Document => vec![heading, plain(value)],
        FieldValue::Json => vec![heading, format!("{value:#}")],
        FieldValue::List(list) => {
            let entries = value.as_array().into_iter().flatten().flat_map(|entry| {
                let lines = (list.show)(entry).into_iter().enumerate();
                lines.map(|(i, line)| format!("{INDENT}{}{line}", if i == 0 { "" } else { INDENT }))
            });
            [heading].into_iter().chain(entries).collect()
        }
    }
}

fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(entries) => !entries.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
        _ => true,
    }
}

fn variables(value: &Value) -> String {
    let pairs = value.as_object().into_iter().flat_map(Map::iter);
    let pairs: Vec<String> =
        pairs.map(|(name, value)| format!("{name}:{}", plain(value))).collect();
    pairs.join(", ")
}

/// Formats an RFC 3339 time like Go: `2018-10-22 15:33:39.01789 +0000 UTC`.
fn go_time(text: &str) -> String {
    let Some((date, time)) = text.split_once('T') else { return text.to_owned() };
    if let Some(time) = time.strip_suffix('Z') {
        return format!("{date} {time} +0000 UTC");
    }
    let Some(at) = time.rfind(['+', '-']) else { return text.to_owned() };
    let (time, zone) = time.split_at(at);
    let zone = zone.replace(':', "");
    format!("{date} {time} {zone} {zone}")
}

fn hexadecimal(base64: &str) -> String {
    match STANDARD.decode(base64) {
        Ok(bytes) => HEXLOWER.encode(&bytes),
        Err(_) => base64.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_formatted_like_go() {
        for (text, expected) in [
            ("2020-05-22T18:52:31Z", "2020-05-22 18:52:31 +0000 UTC"),
            ("2018-10-22T15:33:39.01789-04:00", "2018-10-22 15:33:39.01789 -0400 -0400"),
            ("never", "never"),
            ("", ""),
        ] {
            assert_eq!(go_time(text), expected);
        }
    }

    #[test]
    fn hashes_are_hexadecimal() {
        assert_eq!(hexadecimal("YWJjZGVmZ2g="), "6162636465666768");
        assert_eq!(hexadecimal("?"), "?");
    }
}
