//! Estimated coordinates of the servers in all datacenters, computed on request from the round-trip
//! times in the reachability matrix.
//!
//! All servers of a datacenter have the same coordinate, because the matrix has one round-trip time
//! per pair of datacenters. If the two directions differ, the shorter time is used. Each server
//! computes its own embedding: only coordinates from the same answer can be compared.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use answers::coordinates::{DatacenterCoordinates, NodeCoordinate};
use api::rpc::Answer;
use topology::{Coordinate, Datacenter, MemberStatus, PoolMember, coordinate::embed};
use wan_federation::{Federation, Matrix};

/// Returns the coordinates of all members of the WAN pool; an empty list without a WAN.
pub(crate) fn answer(home: &Datacenter, federation: Option<&Federation>) -> Answer {
    let areas =
        federation.map(|wan| areas(home, &wan.members(), &wan.matrix())).unwrap_or_default();
    Answer::plain(serde_json::to_vec(&areas).expect("text and numbers can always be encoded"))
}

fn areas(home: &Datacenter, members: &[PoolMember], matrix: &Matrix) -> Vec<DatacenterCoordinates> {
    let places = embed(&round_trips(matrix));
    // A single datacenter is at the origin. One without measurements has no coordinates.
    let origin = Coordinate::ORIGIN;
    let place = |dc: &Datacenter| places.get(dc).or_else(|| (dc == home).then_some(&origin));
    let present: Vec<&PoolMember> =
        members.iter().filter(|member| member.status != MemberStatus::Left).collect();
    let dcs: BTreeSet<&Datacenter> =
        present.iter().map(|member| &member.profile.dc).chain([home]).collect();
    let servers = |dc: &Datacenter, coord: Coordinate| {
        let of_it = present.iter().filter(|member| member.profile.dc == *dc);
        let server = |member: &&PoolMember| {
            let node = member.profile.name.to_string();
            NodeCoordinate { node, segment: String::new(), coord }
        };
        of_it.map(server).collect()
    };
    let area = |dc: &Datacenter| DatacenterCoordinates {
        datacenter: dc.to_string(),
        area_id: "wan".to_owned(),
        coordinates: place(dc).map_or_else(Vec::new, |coord| servers(dc, *coord)),
    };
    dcs.into_iter().map(area).collect()
}

/// Returns the round-trip time of each pair of datacenters.
fn round_trips(matrix: &Matrix) -> BTreeMap<(Datacenter, Datacenter), Duration> {
    let mut pairs = BTreeMap::new();
    for (from, reported) in &matrix.rows {
        for (to, cell) in &reported.row.0 {
            let Some(rtt) = cell.rtt.filter(|_| from != to) else { continue };
            let pair = if from < to { (from, to) } else { (to, from) };
            let known = pairs.entry((pair.0.clone(), pair.1.clone())).or_insert(rtt);
            *known = (*known).min(rtt);
        }
    }
    pairs
}

#[cfg(test)]
mod tests {
    use topology::{MemberProfile, NodeId, NodeRole};
    use wan_federation::health::matrix::{MatrixCell, MatrixRow, ReportedRow};

    use super::*;

    fn dc(name: &str) -> Datacenter {
        name.parse().unwrap()
    }

    fn member(name: &str, of: &str, status: MemberStatus) -> PoolMember {
        let profile = MemberProfile {
            name: name.parse().unwrap(),
            id: NodeId(uuid::Uuid::from_u128(1)),
            dc: dc(of),
            role: NodeRole::Server,
            addr: "10.0.0.1:8302".parse().unwrap(),
            link: None,
            wan: None,
            version: String::new(),
            tags: BTreeMap::new(),
        };
        PoolMember { profile, status }
    }

    fn matrix(rtts: &[(&str, &str, u64)]) -> Matrix {
        let mut matrix = Matrix::default();
        for (from, to, millis) in rtts {
            let reported = matrix.rows.entry(dc(from)).or_insert_with(|| ReportedRow {
                row: MatrixRow::default(),
                reported_by: "s1".parse().unwrap(),
                received_at: Duration::ZERO,
                current: true,
            });
            let rtt = Some(Duration::from_millis(*millis));
            reported.row.0.insert(dc(to), MatrixCell { health: None, rtt });
        }
        matrix
    }

    #[test]
    fn distances_between_servers_match_their_datacenters() {
        let matrix = matrix(&[("dc1", "dc2", 40), ("dc2", "dc1", 44), ("dc1", "dc3", 100)]);
        let members = [
            member("a", "dc1", MemberStatus::Alive),
            member("b", "dc2", MemberStatus::Failed),
            member("c", "dc2", MemberStatus::Left),
            member("d", "dc3", MemberStatus::Alive),
        ];
        let areas = areas(&dc("dc1"), &members, &matrix);
        let names: Vec<_> = areas.iter().map(|area| area.datacenter.as_str()).collect();
        assert_eq!(names, ["dc1", "dc2", "dc3"]);
        let servers: Vec<_> =
            areas.iter().flat_map(|area| &area.coordinates).map(|it| it.node.as_str()).collect();
        assert_eq!(servers, ["a", "b", "d"]);
        let at = |place: usize| areas[place].coordinates[0].coord;
        for (place, millis) in [(1, 40.0), (2, 100.0)] {
            let estimate = at(0).distance(&at(place)).as_secs_f64() * 1000.0;
            assert!((estimate - millis).abs() < 0.15 * millis, "{estimate} instead of {millis}");
        }
    }

    #[test]
    fn a_single_datacenter_is_at_the_origin() {
        let areas =
            areas(&dc("dc1"), &[member("a", "dc1", MemberStatus::Alive)], &Matrix::default());
        assert_eq!(areas.len(), 1);
        assert_eq!(areas[0].coordinates[0].coord, Coordinate::ORIGIN);
        let json: serde_json::Value = serde_json::to_value(&areas).unwrap();
        assert_eq!((&json[0]["AreaID"], &json[0]["Datacenter"]), (&"wan".into(), &"dc1".into()));
        assert_eq!(json[0]["Coordinates"][0]["Node"], "a");
    }

    #[test]
    fn a_datacenter_without_measurements_has_no_coordinates() {
        let members =
            [member("a", "dc1", MemberStatus::Alive), member("b", "dc2", MemberStatus::Alive)];
        let areas = areas(&dc("dc1"), &members, &Matrix::default());
        assert_eq!((areas[0].coordinates.len(), areas[1].coordinates.len()), (1, 0));
    }
}
