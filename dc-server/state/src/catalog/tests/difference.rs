//! Patching one version of a catalog results in another one.

use primitives::msgpack;
use proptest::prelude::*;

use super::{apply, check_invariants, part_lines, parts};
use crate::{ChangeSet, ReplicatedState, WriteOp, catalog::Catalog, fixtures::catalog_commands};

/// Returns the catalog before the first command and after each one.
fn versions(ops: &[WriteOp]) -> Vec<Catalog> {
    let mut state = ReplicatedState::default();
    let mut versions = vec![Catalog::default()];
    for (index, op) in (1..).zip(ops) {
        apply(&mut state, index, op);
        versions.push(state.catalog().clone());
    }
    versions
}

/// Patches a catalog page by page, each encoded and decoded. Returns the number of pages.
fn patch(catalog: &mut Catalog, newer: &Catalog, len_aim: usize, touched: &mut ChangeSet) -> usize {
    let older = catalog.clone();
    let mut after = None;
    for pages in 1.. {
        let page = newer.diff(&older, after.as_ref(), len_aim);
        let bytes = msgpack::encode(&page).unwrap();
        let read = msgpack::decode(&bytes).unwrap();
        assert_eq!(page, read);
        after = page.last().cloned();
        catalog.patch(read, touched).unwrap();
        if after.is_none() {
            return pages;
        }
    }
    unreachable!("a difference ends")
}

proptest! {
    #[test]
    fn a_diff_leads_from_any_version_to_any_newer_one_and_wakes_the_affected_watchers(
        ops in prop::collection::vec(catalog_commands::ops(), 1..60),
        (from, to) in (any::<prop::sample::Index>(), any::<prop::sample::Index>()),
        len_aim in prop_oneof![Just(1), Just(200), Just(usize::MAX)],
    ) {
        let versions = versions(&ops);
        let from = from.index(versions.len());
        let to = to.index(versions.len());
        let older = &versions[from.min(to)];
        let newer = &versions[from.max(to)];
        let mut patched = older.clone();
        let mut touched = ChangeSet::default();
        patch(&mut patched, newer, len_aim, &mut touched);
        prop_assert_eq!(&patched, newer);
        check_invariants(&patched);
        for part in parts() {
            let same = part_lines(older, &part) == part_lines(newer, &part);
            prop_assert!(same || touched.catalog_parts.contains(&part), "no watcher was woken for {:?}", part);
        }
    }

    #[test]
    fn equal_versions_mean_equal_catalogs(
        ops in prop::collection::vec(catalog_commands::ops(), 1..60),
    ) {
        for pair in versions(&ops).windows(2) {
            prop_assert!(pair[0].version() <= pair[1].version());
            prop_assert_eq!(pair[0] == pair[1], pair[0].version() == pair[1].version());
        }
    }
}

#[test]
fn pages_end_between_nodes() {
    let node = |name: String| {
        let node = api::catalog::CatalogNode { name: name.into(), ..Default::default() };
        WriteOp::Register(std::sync::Arc::new(api::catalog::Registration {
            node,
            ..Default::default()
        }))
    };
    let ops: Vec<WriteOp> = (0..10).map(|number| node(format!("n{number}"))).collect();
    let newest = versions(&ops).pop().unwrap();
    let pages = patch(&mut Catalog::default(), &newest, 1, &mut ChangeSet::default());
    assert_eq!(pages, 10);
    let pages = patch(&mut Catalog::default(), &newest, usize::MAX, &mut ChangeSet::default());
    assert_eq!(pages, 1);
}

#[test]
fn only_changed_records_of_a_node_are_sent() {
    let long_text = "x".repeat(10_000);
    let mut state = ReplicatedState::default();
    let register = |service: &str, port| {
        let service = api::catalog::CatalogService {
            id: service.into(),
            name: service.into(),
            meta: [("m".into(), long_text.as_str().into())].into(),
            port,
            ..Default::default()
        };
        let node = api::catalog::CatalogNode { name: "n".into(), ..Default::default() };
        let registration =
            api::catalog::Registration { node, service: Some(service), ..Default::default() };
        WriteOp::Register(std::sync::Arc::new(registration))
    };
    for (index, id) in (1..).zip(["a", "b", "c"]) {
        apply(&mut state, index, &register(id, 1));
    }
    let mut catalog = state.catalog.clone();
    apply(&mut state, 4, &register("b", 2));
    let page = state.catalog().diff(&catalog, None, usize::MAX);
    let len = msgpack::encode(&page).unwrap().len();
    assert!((10_000..12_000).contains(&len), "{len}");
    catalog.patch(page, &mut ChangeSet::default()).unwrap();
    assert_eq!(catalog, *state.catalog());
}
