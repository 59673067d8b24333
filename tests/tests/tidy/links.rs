//! Every link between the pages of the documentation leads to an existing file and heading.

use std::{collections::BTreeMap, fs, path::Path};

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

#[test]
fn links_in_the_documentation_lead_to_existing_headings() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut paths = vec![root.join("README.md"), root.join("CHANGELOG.md")];
    let docs = fs::read_dir(root.join("docs")).unwrap().map(|entry| entry.unwrap().path());
    paths.extend(docs.filter(|path| path.extension().is_some_and(|it| it == "md")));
    let read = |path: &Path| prose(&fs::read_to_string(path).unwrap());
    let pages: BTreeMap<_, _> =
        paths.iter().map(|path| (path.canonicalize().unwrap(), read(path))).collect();
    let mut broken = Vec::new();
    for (path, text) in &pages {
        for link in links(text).filter(|link| !link.contains("://")) {
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => Ok(path.clone()),
                file => path.parent().unwrap().join(file).canonicalize(),
            };
            let is_valid = target.is_ok_and(|target| {
                let page = pages.get(&target);
                heading.is_empty()
                    || page.is_some_and(|page| anchors(page).iter().any(|it| it == heading))
            });
            if !is_valid {
                broken.push(format!("{}: {link}", path.file_name().unwrap().display()));
            }
        }
    }
    assert!(broken.is_empty(), "links to missing files or headings:\n  {}", broken.join("\n  "));
}
