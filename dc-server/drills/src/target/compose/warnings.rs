//! Finds what makes a project differ from real datacenters, or from what its author meant. A drill names it before the fault.

use std::collections::{BTreeMap, BTreeSet};

use api::json_record::spelling::resembles;
use topology::Datacenter;

use super::{
    container::{Container, Mount},
    members::{self, Member},
};
use crate::processes::containers::DATACENTER_LABEL;

/// Returns why the probes may pass although the application has no failover, in sentences.
pub(super) fn shared_resources(members: &[Member]) -> Vec<String> {
    shared_aliases(members).into_iter().chain(shared_storage(members)).collect()
}

/// Returns the labels that are probably misspelled or have no effect, in sentences.
pub(super) fn doubtful_labels(members: &[Member]) -> Vec<String> {
    [unknown_labels(members), similar_datacenters(members), stopped_datacenters(members)].concat()
}

/// Returns the containers that faults can hit, with their datacenters.
fn placed(members: &[Member]) -> impl Iterator<Item = (&Container, &Datacenter)> {
    let running = members.iter().filter(|member| member.has_run);
    running.filter_map(|member| Some((&member.container, member.place.as_ref()?)))
}

/// Warns of names that Docker's DNS resolves to containers in several datacenters.
fn shared_aliases(members: &[Member]) -> Option<String> {
    let mut places: BTreeMap<(&str, String), BTreeSet<&Datacenter>> = BTreeMap::new();
    for (container, dc) in placed(members) {
        for (network, alias) in container.aliases() {
            places.entry((network, alias.to_lowercase())).or_default().insert(dc);
        }
    }
    let shared = places.iter().filter(|(_, datacenters)| datacenters.len() > 1);
    let shared = Vec::from_iter(BTreeSet::from_iter(shared.map(|((_, alias), _)| alias.as_str())));
    (!shared.is_empty()).then(|| {
        format!(
            "Note that containers in several datacenters have the same name in one network: {}. For callers that use such a \
             name, Docker's DNS does the failover, and not your application.",
            shared.join(", ")
        )
    })
}

/// Warns of volumes and directories in which one datacenter can write what another one reads. Configuration files that all
/// mount read-only are like copies.
fn shared_storage(members: &[Member]) -> Option<String> {
    let mounts = placed(members)
        .flat_map(|(container, dc)| container.mounts.iter().map(move |mount| (mount, dc)));
    let mounts: Vec<(&Mount, &Datacenter)> = mounts.collect();

    let mut places: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (written, writer) in mounts.iter().filter(|(mount, _)| mount.is_writable) {
        for (read, reader) in mounts.iter().filter(|(_, reader)| reader != writer) {
            if let Some(storage) = written.overlap(read) {
                places.entry(storage).or_default().extend([writer.as_str(), reader.as_str()]);
            }
        }
    }

    let shared = places.into_iter().map(|(storage, datacenters)| {
        format!("{storage} ({})", Vec::from_iter(datacenters).join(", "))
    });
    let shared = Vec::from_iter(shared);
    (!shared.is_empty()).then(|| {
        format!(
            "Note that containers in several datacenters share a writable volume or path: {}. Real datacenters share no \
             disk, so data there survives the drill without any replication. Give each datacenter its own volume, or mount \
             configuration files with :ro.",
            shared.join(", ")
        )
    })
}

/// Warns of labels such as `causeway.dc` on containers that lack the right one.
fn unknown_labels(members: &[Member]) -> Vec<String> {
    let mut owners: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (index, member) in members.iter().enumerate() {
        if member.has_run && member.container.label(DATACENTER_LABEL).is_none() {
            let is_meant = |label: &&str| {
                let label = label.to_lowercase();
                let lacks_prefix = label == "datacenter" && member.place.is_none();
                lacks_prefix || label.starts_with("causeway") || resembles(&label, DATACENTER_LABEL)
            };
            for label in member.container.label_names().filter(is_meant) {
                owners.entry(label).or_default().push(index);
            }
        }
    }
    let warnings = owners.into_iter().map(|(label, indexes)| {
        let names = members::names(members, &indexes);
        format!(
            "Warning: the label {label} of {names} has no effect. Did you mean {DATACENTER_LABEL}?"
        )
    });
    warnings.collect()
}

/// Warns of two datacenters whose names differ by a typing error, as `dc1` and `dc-1` do.
fn similar_datacenters(members: &[Member]) -> Vec<String> {
    // Names such as dc1 and dc12, or eu-a and eu-b, are meant to differ only at their ends.
    let stem = |name: &str| name.trim_end_matches(|c: char| c.is_ascii_digit()).to_owned();
    let are_numbered = |one: &str, other: &str| {
        stem(one) == stem(other) || one.get(..one.len() - 1) == other.get(..other.len() - 1)
    };
    let names = Vec::from_iter(BTreeSet::from_iter(placed(members).map(|(_, dc)| dc.as_str())));
    let pairs = names
        .iter()
        .enumerate()
        .flat_map(|(index, one)| names[index + 1..].iter().map(move |other| (*one, *other)));
    let similar = pairs.filter(|(one, other)| resembles(one, other) && !are_numbered(one, other));
    let warnings = similar.map(|(one, other)| {
        format!("Warning: {one} and {other} are two datacenters. If that is a typing error, correct the label {DATACENTER_LABEL}.")
    });
    warnings.collect()
}

/// Warns of datacenters that only stopped containers name.
fn stopped_datacenters(members: &[Member]) -> Vec<String> {
    let mut stopped =
        BTreeSet::from_iter(members.iter().filter_map(|member| member.place.as_ref()));
    for (_, running) in placed(members) {
        stopped.remove(running);
    }
    stopped
        .iter()
        .map(|dc| {
            format!("Warning: no container of {dc} is running, so the drill leaves {dc} out.")
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::target::compose::sample;

    /// Returns a container for each pair of labels and mounts.
    fn project(containers: &[(Value, Value)]) -> Vec<Member> {
        let containers = containers.iter().enumerate().map(|(number, (labels, mounts))| {
            let id = format!("app{number}");
            sample::container(json!({ "Id": id, "Config": { "Labels": labels }, "Mounts": mounts }))
        });
        Member::from_containers(containers.collect()).unwrap()
    }

    fn shared(first: Value, second: Value, second_dc: &str) -> Option<String> {
        let members = project(&[
            (json!({ DATACENTER_LABEL: "dc1" }), json!([first])),
            (json!({ DATACENTER_LABEL: second_dc }), json!([second])),
        ]);
        shared_storage(&members)
    }

    fn volume(name: &str, is_writable: bool) -> Value {
        json!({ "Type": "volume", "Name": name, "Source": "", "RW": is_writable })
    }

    fn path(source: &str) -> Value {
        json!({ "Type": "bind", "Source": source, "RW": true })
    }

    #[test]
    fn a_volume_is_shared_if_one_datacenter_writes_and_another_reads() {
        let warning = shared(volume("uploads", false), volume("uploads", true), "dc2").unwrap();
        assert!(warning.contains("uploads (dc1, dc2)"), "{warning}");
        assert_eq!(shared(volume("uploads", false), volume("uploads", false), "dc2"), None);
        assert_eq!(shared(volume("uploads", true), volume("uploads", true), "dc1"), None);
        assert_eq!(shared(volume("one", true), volume("two", true), "dc2"), None);
    }

    #[test]
    fn a_path_is_shared_with_the_directories_above_it() {
        let warning = shared(path("/data"), path("/data/dc2"), "dc2").unwrap();
        assert!(warning.contains(": /data/dc2 (dc1, dc2)."), "{warning}");
        assert_eq!(shared(path("/data/dc"), path("/data/dc2"), "dc2"), None);
        let memory = json!({ "Type": "tmpfs", "Source": "", "RW": true });
        assert_eq!(shared(memory.clone(), memory, "dc2"), None);
    }

    fn warnings_for(labels: &[(&str, &str)]) -> Vec<String> {
        let containers = labels.iter().map(|(label, dc)| (json!({ *label: dc }), json!([])));
        doubtful_labels(&project(&Vec::from_iter(containers)))
    }

    #[test]
    fn misspelled_labels_are_named() {
        for label in ["causeway.dc", "Causeway.Datacenter", "causway.datacenter"] {
            let warnings = warnings_for(&[(label, "dc1"), ("team", "shop")]);
            assert!(warnings.len() == 1 && warnings[0].contains(label), "{warnings:?}");
        }
    }

    #[test]
    fn datacenters_with_almost_the_same_name_may_be_misspelled() {
        let warnings = |names: &[&str]| {
            warnings_for(&Vec::from_iter(names.iter().map(|dc| (DATACENTER_LABEL, *dc))))
        };
        for typed in ["cd2", "dc-2", "dv2"] {
            let found = warnings(&["dc1", "dc2", typed]);
            assert!(found.len() == 1 && found[0].contains(typed), "{found:?}");
        }
        assert_eq!(warnings(&["dc1", "dc1", "dc2", "dc12", "eu-a", "eu-b"]), Vec::<String>::new());
    }
}
