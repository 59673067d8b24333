//! The links of a plan: link quality between its places, which are sites and datacenters without sites.

use std::collections::BTreeMap;

use crate::{
    document::{DocumentError, DocumentSection},
    link::{self, LinkQuality},
    name::Datacenter,
    plan::{known_datacenter, known_datacenters},
};

/// Link quality for each direction. Missing links are unimpaired.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PlannedLinks {
    by_direction: BTreeMap<(Datacenter, Datacenter), LinkQuality>,
}

impl PlannedLinks {
    /// Reads the links of a plan with the datacenters `known`: `between` two of them, or `from` one
    /// `to` another; all pairs if neither is present. Later links override keys of earlier ones.
    pub(super) fn from_document(
        root: &DocumentSection<'_, '_>,
        known: &[Datacenter],
    ) -> Result<Self, DocumentError> {
        let mut links = Self::default();
        for section in root.sections("link")? {
            let keys: Vec<&str> =
                ["between", "from", "to"].into_iter().chain(link::LINK_KEYS).collect();
            section.check_keys(&keys)?;
            for direction in directions(&section, known)? {
                let quality = links.by_direction.entry(direction).or_default();
                *quality = quality.with_overrides(&section)?;
            }
        }
        Ok(links)
    }

    pub fn quality(&self, from: &Datacenter, to: &Datacenter) -> LinkQuality {
        self.by_direction.get(&(from.clone(), to.clone())).copied().unwrap_or_default()
    }

    /// Returns all impaired directions.
    pub fn impaired(&self) -> impl Iterator<Item = (&Datacenter, &Datacenter, LinkQuality)> {
        let directions = self.by_direction.iter().filter(|(_, quality)| !quality.is_unimpaired());
        directions.map(|((from, to), quality)| (from, to, *quality))
    }

    /// Tells whether no direction is impaired.
    pub fn is_unimpaired(&self) -> bool {
        self.impaired().next().is_none()
    }
}

/// Returns the directions that a link applies to.
fn directions(
    section: &DocumentSection<'_, '_>,
    known: &[Datacenter],
) -> Result<Vec<(Datacenter, Datacenter)>, DocumentError> {
    if section.has("between") {
        let both = known_datacenters(section, "between", known)?;
        let [one, other] = both.as_slice() else {
            return Err(section.error("between", "must name two datacenters"));
        };
        return Ok(vec![(one.clone(), other.clone()), (other.clone(), one.clone())]);
    }
    if section.has("from") || section.has("to") {
        let end = |key| known_datacenter(section, key, section.text(key)?, known);
        let from = end("from")?;
        let to = end("to")?;
        if from == to {
            return Err(section.error("to", "must differ from `from`"));
        }
        return Ok(vec![(from, to)]);
    }
    let pairs = known.iter().flat_map(|from| known.iter().map(move |to| (from, to)));
    Ok(pairs.filter(|(from, to)| from != to).map(|(a, b)| (a.clone(), b.clone())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::TopologyPlan;

    const SITES: &str = "[[datacenter]]\nname = 'a'\nservers = 1\n[[datacenter]]\nname = 'b'\nservers = 1\n\
                         [[datacenter]]\nname = 'c'\nservers = 1\n";

    fn links(text: &str) -> Result<PlannedLinks, String> {
        let plan = TopologyPlan::parse(&format!("{SITES}{text}"));
        plan.map(|plan| plan.links).map_err(|error| error.to_string())
    }

    fn quality_of(links: &PlannedLinks, from: &str, to: &str) -> String {
        let [from, to] = [from, to].map(|name| Datacenter::new(name).unwrap());
        links.quality(&from, &to).to_string()
    }

    #[test]
    fn links_apply_to_one_or_both_directions() {
        let links = links(
            "[[link]]\nbetween = ['a', 'b']\nlatency = '40ms'\n[[link]]\nfrom = 'b'\nto = 'a'\nloss = 1\n",
        )
        .unwrap();
        assert_eq!(quality_of(&links, "a", "b"), "40ms");
        assert_eq!(quality_of(&links, "b", "a"), "40ms, 1 % loss");
        assert_eq!(quality_of(&links, "a", "c"), "direct");
    }

    #[test]
    fn a_link_without_datacenters_applies_to_all_pairs() {
        let links =
            links("[[link]]\nlatency = '9ms'\n[[link]]\nfrom = 'a'\nto = 'c'\ncut = true\n");
        let links = links.unwrap();
        assert_eq!(links.impaired().count(), 6);
        assert_eq!(
            (quality_of(&links, "c", "a"), quality_of(&links, "a", "c")),
            ("9ms".into(), "cut".into())
        );
    }

    #[test]
    fn a_plan_without_links_is_unimpaired() {
        assert!(links("").unwrap().is_unimpaired());
        assert!(links("[[link]]\nbetween = ['a', 'b']\n").unwrap().is_unimpaired());
    }

    #[test]
    fn errors_name_the_key() {
        for (text, message) in [
            ("between = 'a'", "line 11: link[1].between: must name two datacenters"),
            ("between = ['a', 'd']", "line 11: link[1].between: unknown datacenter \"d\""),
            ("from = 'a'", "line 10: link[1].to: is missing"),
            ("from = 'a'\nto = 'a'", "line 12: link[1].to: must differ from"),
            (
                "speed = 1",
                "line 11: link[1].speed: unknown key, expected one of: between, from, to, latency",
            ),
        ] {
            let error = links(&format!("[[link]]\n{text}")).unwrap_err();
            assert!(error.starts_with(message), "{error}");
        }
    }
}
