//! Shows keys as a tree whose branches open in place.
//!
//! The URL names the open branches (`open=`), and only their levels are read. So the tree works without
//! JavaScript, and a closed branch costs nothing however many keys it has. A search opens all branches with a match.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use maud::{Markup, html};

use super::{branch_url, key_url, list, parent};
use crate::{
    api::PageError,
    document::Context,
    links::{Url, encode},
    pager::matches,
};

/// Each open branch is a blocking query. Opening one more closes the last other one.
const OPEN_MAX: usize = 24;

/// Deeper keys are shown with the rest of their paths, so that they fit on a phone.
const DEPTH_MAX: usize = 8;

pub(super) struct KeyTree<'a> {
    cx: &'a Context<'a>,
    dc: &'a str,
    root: &'a str,
    search: &'a str,
    /// The parent of each of these branches is the root, or is open too.
    open: BTreeSet<&'a str>,
}

impl<'a> KeyTree<'a> {
    pub(super) fn new(cx: &'a Context<'a>, dc: &'a str, root: &'a str) -> Self {
        let mut open = BTreeSet::new();
        for branch in cx.request.query.all("open").take(OPEN_MAX).collect::<BTreeSet<_>>() {
            if branch.ends_with('/') && (parent(branch) == root || open.contains(parent(branch))) {
                open.insert(branch);
            }
        }
        Self { cx, dc, root, search: cx.request.query.get("q"), open }
    }

    /// Returns the visible keys and closed branches, in order.
    pub(super) async fn read(&self) -> Result<Vec<String>, PageError> {
        if !self.search.is_empty() {
            let mut keys = list(self.cx, self.dc, self.root, false).await?;
            keys.retain(|key| matches(key.strip_prefix(self.root).unwrap_or(key), self.search));
            return Ok(keys);
        }
        let branches = Vec::from_iter(self.open.iter().copied().chain([self.root]));
        let reads =
            Vec::from_iter(branches.iter().map(|branch| list(self.cx, self.dc, branch, true)));
        let levels = try_join_all(reads).await?;
        let mut keys = Vec::new();
        for (branch, level) in branches.iter().zip(levels) {
            keys.extend(
                level.into_iter().filter(|key| key == branch || !self.open.contains(&**key)),
            );
        }
        keys.sort();
        Ok(keys)
    }

    /// Returns the URL of the tree as it is shown.
    pub(super) fn url(&self) -> Url {
        self.url_with(self.open.iter().copied()).with_some("q", self.search)
    }

    pub(super) fn show(&self, keys: &[String]) -> Markup {
        html! { ul.keys { (self.level(self.root, keys, 0)) } }
    }

    fn level(&self, prefix: &str, keys: &[String], depth: usize) -> Markup {
        let is_same_child = |a: &String, b: &String| child(prefix, a) == child(prefix, b);
        html! {
            @for keys in keys.chunk_by(is_same_child) {
                @let path = child(prefix, &keys[0]);
                @if path != prefix && path.ends_with('/') && depth < DEPTH_MAX {
                    @let is_open = !self.search.is_empty() || self.open.contains(path);
                    li.branch id={ "branch-" (encode(path)) } {
                        @if self.search.is_empty() { (self.toggle(path)) }
                        (self.link(prefix, path))
                        @if is_open { ul { (self.level(path, keys, depth + 1)) } }
                    }
                } @else {
                    @for key in keys { li.key { (self.link(prefix, key)) } }
                }
            }
        }
    }

    fn link(&self, prefix: &str, key: &str) -> Markup {
        let name = key.strip_prefix(prefix).unwrap_or(key);
        html! {
            @if name.is_empty() {
                a href=(key_url(self.cx, self.dc, key)) { (key) } " " span.note { "the key itself" }
            } @else if name.ends_with('/') {
                a href=(branch_url(self.cx, self.dc, key)) { (name) }
            } @else {
                a href=(key_url(self.cx, self.dc, key)) { (name) }
            }
        }
    }

    fn toggle(&self, branch: &str) -> Markup {
        let is_open = self.open.contains(branch);
        let mut open =
            Vec::from_iter(self.open.iter().copied().filter(|it| !it.starts_with(branch)));
        if !is_open {
            open.sort_by_key(|other| !branch.starts_with(other));
            open.truncate(OPEN_MAX - 1);
            open.push(branch);
        }
        let url =
            self.url_with(open.into_iter()).with_some("page", self.cx.request.query.get("page"));
        html! { a.toggle href=(url) data-in-place aria-expanded=(is_open) aria-label={ "Keys below " (branch) } {} }
    }

    fn url_with<'b>(&self, open: impl Iterator<Item = &'b str>) -> Url {
        open.fold(branch_url(self.cx, self.dc, self.root), |url, branch| url.with("open", branch))
    }
}

/// Returns the entry directly below a prefix that leads to a key: `a/b/` for `a/` and `a/b/c`.
fn child<'a>(prefix: &str, key: &'a str) -> &'a str {
    let slash = key.strip_prefix(prefix).and_then(|rest| rest.find('/'));
    slash.map_or(key, |slash| &key[..=prefix.len() + slash])
}
