//! The keys below a prefix as a tree, and the deletion of a whole branch.

mod tree;

use axum::http::{Method, StatusCode};
use maud::{Markup, html};

use self::tree::KeyTree;
use crate::{
    api::PageError,
    document::{Context, Outcome, Page, Section},
    forms::{FormError, notice},
    links::{Url, is_fragile},
    pager::{Pager, search},
    request::{PageRequest, decode},
};

/// What a path below `kv` names, with Consul's URLs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KeyPath {
    /// The keys below a prefix.
    Branch(String),
    Edit(String),
    /// A new key below a prefix.
    Create(String),
}

impl KeyPath {
    /// Parses a path such as `dc1/kv/a/b/edit`. Keys that would not survive in a path are in a
    /// parameter.
    pub(crate) fn parse(request: &PageRequest) -> Self {
        if request.query.has("key") {
            return Self::Edit(request.query.get("key").to_owned());
        }
        let path = decode(request.path.splitn(3, '/').nth(2).unwrap_or_default());
        let prefix = |path: &str| {
            if request.query.has("prefix") {
                request.query.get("prefix").to_owned()
            } else {
                path.to_owned()
            }
        };
        if path.is_empty() || path.ends_with('/') {
            return Self::Branch(prefix(&path));
        }
        match path.rsplit_once('/') {
            None if path == "create" => Self::Create(prefix("")),
            Some((parent, "create")) => Self::Create(prefix(&format!("{parent}/"))),
            Some((key, "edit")) => Self::Edit(key.to_owned()),
            _ => Self::Edit(path),
        }
    }
}

fn root(cx: &Context<'_>, dc: &str) -> Url {
    Url::new(&cx.config.root).name(dc).key("kv/")
}

/// Returns the URL of a single key.
pub(crate) fn key_url(cx: &Context<'_>, dc: &str, key: &str) -> Url {
    if key.ends_with('/') || is_fragile(key) {
        root(cx, dc).name("edit").with("key", key)
    } else {
        root(cx, dc).key(key).name("edit")
    }
}

/// Returns the URL of the keys below a prefix.
pub(crate) fn branch_url(cx: &Context<'_>, dc: &str, prefix: &str) -> Url {
    if is_fragile(prefix) { root(cx, dc).with("prefix", prefix) } else { root(cx, dc).key(prefix) }
}

pub(crate) fn create_url(cx: &Context<'_>, dc: &str, prefix: &str) -> Url {
    if is_fragile(prefix) {
        root(cx, dc).name("create").with("prefix", prefix)
    } else {
        root(cx, dc).key(prefix).name("create")
    }
}

/// Returns the prefix that ends before the last part of a key: `a/` for `a/b` and for `a/b/`.
pub(crate) fn parent(key: &str) -> &str {
    let name_start = key.strip_suffix('/').unwrap_or(key).rfind('/').map_or(0, |slash| slash + 1);
    &key[..name_start]
}

/// Returns the keys below a prefix; only the next level of the tree if requested.
async fn list(
    cx: &Context<'_>,
    dc: &str,
    prefix: &str,
    is_level: bool,
) -> Result<Vec<String>, PageError> {
    let url = Url::new("/v1/kv/").key(prefix).with("keys", "");
    let url = if is_level { url.with("separator", "/") } else { url };
    Ok(cx.api.read_latest(dc, url).await?.unwrap_or_default())
}

pub(crate) async fn page(cx: &Context<'_>, dc: &str, prefix: &str) -> Result<Page, PageError> {
    let query = &cx.request.query;
    if query.has("delete") {
        let count = list(cx, dc, prefix, false).await?.len();
        return Ok(confirmation(cx, dc, prefix, count, None));
    }
    let text = query.get("q");
    let tree = KeyTree::new(cx, dc, prefix);
    let keys = tree.read().await?;
    let pager = Pager::new(query, keys.len());
    let title = if prefix.is_empty() { format!("Keys in {dc}") } else { prefix.to_owned() };
    let content = html! {
        @if !prefix.is_empty() { (breadcrumbs(cx, dc, prefix)) }
        h1 { (title) }
        (search("Any part of a key", text, &html! {}))
        p.actions {
            a.button.secondary href=(create_url(cx, dc, prefix)) { "Create a key" }
            @if !prefix.is_empty() && !keys.is_empty() {
                a.button.danger href=(branch_url(cx, dc, prefix).with("delete", "1")) { "Delete all keys below " (prefix) "…" }
            }
        }
        @if keys.is_empty() {
            p {
                @if cx.api.is_filtered() {
                    "Your token can see no keys here" @if !text.is_empty() { " that contain “" (text) "”" } "."
                } @else if text.is_empty() { "There are no keys here." } @else { "No key contains “" (text) "”." }
            }
        }
        (tree.show(pager.visible(&keys)))
        (pager.links(&tree.url()))
    };
    Ok(Page::new(Section::Keys, title, content).of(dc))
}

/// Links to all prefixes of a key.
pub(crate) fn breadcrumbs(cx: &Context<'_>, dc: &str, key: &str) -> Markup {
    let parent = parent(key);
    let ends = parent.match_indices('/').map(|(slash, _)| slash + 1);
    let starts = std::iter::once(0).chain(ends.clone());
    html! {
        nav.path aria-label="Position in the tree" {
            a href=(branch_url(cx, dc, "")) { "Keys in " (dc) }
            @for (start, end) in starts.zip(ends) {
                " " a href=(branch_url(cx, dc, &key[..end])) { (key[start..end]) }
            }
        }
    }
}

fn confirmation(
    cx: &Context<'_>,
    dc: &str,
    prefix: &str,
    count: usize,
    error: Option<&FormError>,
) -> Page {
    let keys = if count == 1 { "1 key".to_owned() } else { format!("{count} keys") };
    let content = html! {
        (breadcrumbs(cx, dc, prefix))
        h1 { "Delete " (keys) "?" }
        (notice(cx, error))
        p { "This deletes " b { (keys) } " with their values: all whose names begin with " b { (prefix) } ". It cannot be undone." }
        form method="post" action=(branch_url(cx, dc, prefix)) {
            input type="hidden" name="count" value=(count);
            p.actions {
                button.danger { "Delete " (keys) }
                a.button.secondary href=(branch_url(cx, dc, prefix)) { "Cancel" }
            }
        }
    };
    // The listed keys must not change before the operator confirms their deletion.
    Page::new(Section::Keys, "Delete keys", content).of(dc).without_updates()
}

/// Deletes all keys below a prefix, if there are as many as the operator has confirmed.
pub(crate) async fn delete(cx: &Context<'_>, dc: &str, prefix: &str) -> Result<Outcome, PageError> {
    let count = list(cx, dc, prefix, false).await?.len();
    let refuse = |error: FormError| {
        let status = error.reason.status;
        Ok(Outcome::Page(confirmation(cx, dc, prefix, count, Some(&error)).with_status(status)))
    };
    let confirmed = cx.request.form.get("count");
    if prefix.is_empty() || confirmed != count.to_string() {
        let text = format!("there are {count} keys now, and not {confirmed}. Nothing was deleted");
        return refuse(PageError::new(StatusCode::CONFLICT, text).into());
    }
    let api = Url::new("/v1/kv/").key(prefix).with("recurse", "").with("dc", dc);
    match cx.api.change(Method::DELETE, api, "").await {
        Ok(_) => Ok(Outcome::Done(
            branch_url(cx, dc, parent(prefix)),
            format!("Deleted {count} keys below {prefix}."),
        )),
        Err(error) => refuse(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::parent;

    #[test]
    fn parents_are_prefixes() {
        for (key, expected) in [("a", ""), ("a/", ""), ("a/b", "a/"), ("a/b/", "a/"), ("a//", "a/")]
        {
            assert_eq!(parent(key), expected, "{key}");
        }
    }
}
