//! The page of configuration keys, from the tables in `dc_server::config`.

use std::collections::BTreeMap;

use dc_server::config::keys::{
    self, ChangeEffect, ConfigKey, DefaultValue, KeySupport, Templates, ValueKind,
};

use super::{cells, check_generated, code, header, read, row};

const PAGE: &str = "docs/reference/configuration.md";
const COLUMNS: [&str; 6] = ["key", "type", "default", "flag", "reload", "meaning"];

#[test]
fn page_has_every_key() {
    let page = read(PAGE);
    let rows = page.lines().map(cells).filter(|cells| cells.len() == COLUMNS.len());
    let meanings: BTreeMap<&str, &str> = rows.map(|it| (it[0].trim_matches('`'), it[5])).collect();
    let mut all: Vec<&ConfigKey> = keys::all().filter(|key| key.kind != ValueKind::Block).collect();
    all.sort_by_key(|key| key.path);

    let mut blocks: BTreeMap<&str, String> = BTreeMap::new();
    let mut aliases = header(&["key", "same as"]);
    let mut ignored: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    let mut unexplained = Vec::new();
    for key in all {
        match key.support {
            KeySupport::Used => {
                let meaning = meanings.get(key.path).copied().unwrap_or_default();
                if meaning.is_empty() {
                    unexplained.push(key.path);
                }
                let block = key.path.split_once('.').map_or("Top level", |(block, _)| block);
                blocks.entry(block).or_default().push_str(&describe(key, meaning));
            }
            KeySupport::Alias(of) => aliases += &row(&[&code(key.path), &code(of)]),
            KeySupport::Ignored(reason) => ignored.entry(reason).or_default().push(code(key.path)),
        }
    }

    let mut text = String::new();
    for (block, rows) in blocks {
        text += &format!("\n## {block}\n{}{rows}", header(&COLUMNS));
    }
    text += &format!("\n## Other names of keys\n{aliases}");
    text += &format!("\n## Keys without effect\n{}", header(&["keys", "reason"]));
    for (reason, paths) in ignored {
        text += &row(&[&paths.join(", "), reason]);
    }
    check_generated(PAGE, &text);
    assert!(unexplained.is_empty(), "write the meaning of these keys in {PAGE}: {unexplained:?}");
}

fn describe(key: &ConfigKey, meaning: &str) -> String {
    let kind = match key.kind {
        ValueKind::Bool => "boolean",
        ValueKind::Integer => "integer",
        ValueKind::Port => "port",
        ValueKind::Float => "number",
        ValueKind::Text => "string",
        ValueKind::Secret => "secret",
        ValueKind::Time => "duration",
        ValueKind::TextList => "list",
        ValueKind::TextMap => "map",
        ValueKind::Block | ValueKind::Raw => "see meaning",
    };
    let kind = if key.templates != Templates::None {
        format!("{kind}, templates")
    } else {
        kind.to_owned()
    };
    let default = match key.default {
        DefaultValue::Empty => String::new(),
        DefaultValue::True => "true".to_owned(),
        DefaultValue::Integer(value) => value.to_string(),
        DefaultValue::Time(value) => primitives::duration::format(value),
        DefaultValue::Text(value) => value.to_owned(),
    };
    let flag = key.command_line_flag().map(|flag| format!("-{}", flag.name)).unwrap_or_default();
    let reload = match key.effect {
        ChangeEffect::AfterRestart => "",
        ChangeEffect::AfterReload => "yes",
        ChangeEffect::AfterReloadOfCertificates => "replace",
    };
    row(&[&code(key.path), &kind, &code(&default), &code(&flag), reload, meaning])
}
