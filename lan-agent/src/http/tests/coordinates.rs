//! `/v1/coordinate`: mapping of requests, and validation.

use api::rpc::{
    Answer, AnswerOutcome, Operation, RecordRead,
    coordinate::{CoordinateRead, CoordinateUpdate},
};
use topology::Coordinate;

use super::{
    fake::{FakeRpcClient, HttpFixture, found},
    meta,
};

const COORD: &str = r#"{"Vec":[0.5,0,0,0,0,0,0,0],"Error":1.5,"Adjustment":0,"Height":1e-05}"#;

fn answering(body: &str) -> HttpFixture {
    HttpFixture::start(FakeRpcClient::answering(found(meta(7), body)))
}

fn update_body(changes: &str) -> String {
    format!(r#"{{"Node":"n1","Coord":{COORD}{changes}}}"#)
}

#[tokio::test]
async fn coordinates_support_blocking_and_datacenters() {
    let rig = answering("[]");
    for (path, node) in [("nodes", None), ("node/a%20b", Some("a b"))] {
        let path = format!("/v1/coordinate/{path}?dc=dc2&index=5&wait=3s&stale");
        let got = rig.client.get(&path).await;
        assert_eq!((got.status, got.header("x-consul-index")), (200, "7"));
        let request = rig.fake.last_request();
        assert_eq!(
            request.operation,
            Operation::Read(RecordRead::CoordinateRead(CoordinateRead {
                node: node.map(Into::into)
            }))
        );
        assert_eq!(request.blocking.map(|blocking| blocking.index), Some(5));
        assert_eq!(request.dc.unwrap().as_str(), "dc2");
    }
    rig.client.get("/v1/coordinate/datacenters?dc=dc2").await;
    let request = rig.fake.last_request();
    assert_eq!((request.operation, request.dc), (Operation::CoordinateDatacenters, None));
}

#[tokio::test]
async fn node_without_coordinate_is_404() {
    let absent = Answer { outcome: AnswerOutcome::Absent, meta: meta(7), body: Default::default() };
    let rig = HttpFixture::start(FakeRpcClient::answering(Ok(absent)));
    let got = rig.client.get("/v1/coordinate/node/n9").await;
    assert_eq!((got.status, got.body.as_str(), got.header("x-consul-index")), (404, "", "7"));
}

#[tokio::test]
async fn coordinate_update_has_an_empty_answer() {
    let rig = answering("true");
    let vec = std::array::from_fn(|i| if i == 0 { 0.5 } else { 0.0 });
    let coordinate = Coordinate { vec, ..Coordinate::ORIGIN };
    for (changes, dc) in [("", None), (r#","Segment":"x","Datacenter":"dc2""#, Some("dc2"))] {
        let got = rig.client.send("PUT", "/v1/coordinate/update", &[], &update_body(changes)).await;
        assert_eq!((got.status, got.body.as_str()), (200, ""));
        let request = rig.fake.last_request();
        let update = CoordinateUpdate { node: "n1".into(), coordinate };
        assert_eq!(request.operation, Operation::CoordinateUpdate(update));
        assert_eq!(request.dc.map(|dc| dc.to_string()).as_deref(), dc);
    }
    let body = update_body(r#","Segment":null"#);
    for body in [body.to_lowercase(), body.replace("Node", "NODE"), body + " trailing"] {
        let got = rig.client.send("PUT", "/v1/coordinate/update", &[], &body).await;
        assert_eq!(got.status, 200, "{body}: {}", got.body);
    }
}

#[tokio::test]
async fn invalid_coordinates_are_rejected_by_the_agent() {
    let rig = answering("true");
    let far = update_body("").replace("0.5", "-10.5");
    let short = update_body("").replace("0.5,", "");
    let large = " ".repeat(20_000);
    for (method, path, body, status, text) in [
        ("PUT", "update", "", 400, "Request decode failed: EOF"),
        ("PUT", "update", "{}", 400, "Request decode failed: missing field `coord`"),
        ("PUT", "update", short.as_str(), 400, "Request decode failed: invalid length 7"),
        ("PUT", "update", far.as_str(), 400, "invalid coordinate: all fields must be within ±10"),
        ("PUT", "update", &update_body(r#","Datacenter":".""#), 400, ""),
        ("PUT", "update", &update_body("").replace("n1", ""), 400, "Missing node name"),
        ("PUT", "update", large.as_str(), 413, "Request body("),
        ("GET", "update", "", 405, "method GET not allowed"),
        ("GET", "node/", "", 400, "Missing node name"),
    ] {
        let got = rig.client.send(method, &format!("/v1/coordinate/{path}"), &[], body).await;
        assert_eq!(got.status, status, "{path} {body}: {}", got.body);
        assert!(got.body.starts_with(text), "{}", got.body);
    }
    assert_eq!(rig.fake.count(), 0);
}
