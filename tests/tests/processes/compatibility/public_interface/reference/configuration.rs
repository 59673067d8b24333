//! The page of configuration keys, from the tables in `dc_server::config`.

use std::collections::BTreeMap;

use dc_server::config::keys::{
    self, ChangeEffect, ConfigKey, DefaultValue, KeySupport, Templates, ValueKind,
};

use super::{cells, check_generated, code, header, read, row};

const PAGE: &str = "docs/reference/configuration.md";
const COLUMNS: [&str; 5] = ["key", "type", "default", "reload", "meaning"];

#[test]
fn page_has_every_key() {
    let page = read(PAGE);
    let rows = page.lines().map(cells).filter(|cells| cells.len() == COLUMNS.len());
    let meanings: BTreeMap<&str, &str> =
        rows.filter_map(|it| Some((it[0].split('`').nth(1)?, it[4]))).collect();
    let mut all: Vec<&ConfigKey> = keys::all().filter(|key| key.kind != ValueKind::Block).collect();
    all.sort_by_key(|key| key.path);

    let mut blocks: BTreeMap<&str, String> = BTreeMap::new();
    let mut aliases = header(&["key", "same as"]);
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
            // `causeway validate` explains these keys.
            KeySupport::Ignored(_) => {}
        }
    }

    let mut text = String::new();
    for (block, rows) in blocks {
        text += &format!("\n## {block}\n{}{rows}", header(&COLUMNS));
    }
    text += &format!("\n## Other names of keys\n{aliases}");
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
    let names = match key.command_line_flag() {
        Some(flag) => format!("`{}`<br>`-{}`", key.path, flag.name),
        None => code(key.path),
    };
    let reload = match key.effect {
        ChangeEffect::AfterRestart => "",
        ChangeEffect::AfterReload => "yes",
        ChangeEffect::AfterReloadOfCertificates => "replace",
    };
    row(&[&names, &kind, &code(&default), reload, meaning])
}
