//! Every link to a page of the documentation leads to an existing file and heading: in pages, messages, help and comments.

use std::{fs, path::Path};

use crate::{assert_none, files, root};

/// Returns the anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim().to_lowercase();
    let kept = kept.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

/// Returns the text outside of blocks of code.
fn prose(page: &str) -> String {
    let parts = page.split("\n```").step_by(2);
    // The first line of each part but the first is the rest of the line that ends the block.
    parts.collect::<Vec<_>>().join("\n")
}

fn anchors(page: &str) -> Vec<String> {
    let headings = page.lines().filter(|line| line.starts_with('#'));
    headings.map(|line| anchor(line.trim_start_matches('#'))).collect()
}

/// Returns the targets of all links.
fn links(page: &str) -> impl Iterator<Item = &str> {
    page.split("](").skip(1).filter_map(|rest| rest.split(')').next())
}

fn read(path: &str) -> String {
    String::from_utf8_lossy(&fs::read(root().join(path)).unwrap()).into_owned()
}

fn pages() -> impl Iterator<Item = String> {
    files().into_iter().filter(|path| path.ends_with(".md"))
}

/// Tells whether the target of a link in the page `from` exists.
fn exists(from: &Path, link: &str) -> bool {
    let (file, heading) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { from.to_owned() } else { from.with_file_name(file) };
    if heading.is_empty() {
        return target.exists();
    }
    fs::read_to_string(target)
        .is_ok_and(|page| anchors(&prose(&page)).iter().any(|it| it == heading))
}

#[test]
fn links_in_the_documentation_lead_to_existing_headings() {
    let mut broken = Vec::new();
    for path in pages() {
        for link in links(&prose(&read(&path))).filter(|link| !link.contains("://")) {
            if !exists(&root().join(&path), link) {
                broken.push(format!("{path}: no such file or heading: {link}"));
            }
        }
    }
    assert_none(broken);
}

#[test]
fn pages_that_other_files_name_exist() {
    let mut broken = Vec::new();
    for path in files().iter().filter(|path| !path.starts_with("tests/corpus/")) {
        let text = read(path);
        for (start, _) in text.match_indices("docs/") {
            let mut words =
                text[start..].split(|c: char| !c.is_alphanumeric() && !"/.#-_".contains(c));
            let link = words.next().unwrap().trim_end_matches('.');
            if link.contains(".md") && !exists(&root().join("README.md"), link) {
                broken.push(format!("{path}: no such file or heading: {link}"));
            }
        }
    }
    assert_none(broken);
}

#[test]
fn contents_list_every_page() {
    let contents = read("docs/README.md");
    let listed: Vec<&str> = links(&contents).chain(["README.md"]).collect();
    let missing =
        pages().filter(|it| it.strip_prefix("docs/").is_some_and(|it| !listed.contains(&it)));
    assert_none(missing.map(|path| format!("docs/README.md: add a link to {path}")).collect());
}
