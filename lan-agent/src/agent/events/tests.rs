//! The event log, filters and the format of events.

use api::{
    catalog::{CatalogService, Text},
    rpc::event::{SIZE_MAX, concerns},
};
use bytes::Bytes;
use serde_json::json;
use uuid::Uuid;

use super::*;
use crate::pool::event_log::{EVENTS_MAX, EventLog};

fn event(number: u128, name: &str) -> ReceivedEvent {
    let event = UserEvent {
        id: Uuid::from_u128(number),
        name: name.into(),
        payload: Bytes::new(),
        node_filter: Text::default(),
        service_filter: Text::default(),
        tag_filter: Text::default(),
    };
    ReceivedEvent { event, ltime: 1 }
}

#[tokio::test]
async fn subscribers_get_each_event_once() {
    let log = EventLog::default();
    log.push(event(1, "a"));
    let mut subscription = log.subscribe();
    log.push(event(2, "a"));
    for number in [1, 2] {
        assert_eq!(subscription.next().await.unwrap().event.id, Uuid::from_u128(number));
    }
    let waiting = tokio::spawn(async move { subscription.next().await });
    tokio::task::yield_now().await;
    log.push(event(3, "a"));
    assert_eq!(waiting.await.unwrap().unwrap().event.id, Uuid::from_u128(3));
}

#[tokio::test]
async fn slow_subscribers_miss_the_oldest_events() {
    let log = EventLog::default();
    let mut subscription = log.subscribe();
    (0..=EVENTS_MAX as u128).for_each(|number| log.push(event(number, "a")));
    assert_eq!(log.list().len(), EVENTS_MAX);
    assert_eq!(subscription.next().await.unwrap().event.id, Uuid::from_u128(1));
    drop(log);
    for _ in 1..EVENTS_MAX {
        assert!(subscription.next().await.is_some());
    }
    assert_eq!(subscription.next().await, None);
}

#[test]
fn filters_select_nodes() {
    let services = [("web", "v1"), ("db", "v2")].map(|(name, tag)| CatalogService {
        name: name.into(),
        tags: vec![tag.into()],
        ..CatalogService::default()
    });
    for (node, service, tag, expected) in [
        ("", "", "", true),
        ("n1", "", "", true),
        ("^1", "", "", false),
        ("", "we", "", true),
        ("", "^eb", "", false),
        ("", "web", "v1", true),
        ("", "web", "v2", false),
        ("", "web|db", "2$", true),
        ("n2", "web", "v1", false),
        ("(", "", "", false),
    ] {
        let filters = [node, service, tag].map(Text::from);
        let [node_filter, service_filter, tag_filter] = filters.clone();
        let event = UserEvent { node_filter, service_filter, tag_filter, ..event(1, "a").event };
        assert_eq!(concerns(&event, "n1", &services), expected, "{filters:?}");
    }
}

#[test]
fn invalid_events_are_rejected_with_the_reason() {
    let valid = event(1, "a").event;
    assert_eq!(valid.validate(), Ok(()));
    let pattern = |pattern: &str| Text::from(pattern);
    for (event, error) in [
        (UserEvent { name: pattern(""), ..valid.clone() }, "User event missing name"),
        (
            UserEvent { tag_filter: pattern("a"), ..valid.clone() },
            "Cannot provide tag filter without service filter",
        ),
        (
            UserEvent { node_filter: pattern("("), ..valid.clone() },
            "Invalid node filter: unclosed group",
        ),
        (
            UserEvent { payload: vec![0; SIZE_MAX].into(), ..valid },
            "the event is too large: name, payload and filters have 1025 bytes, the limit is 1024",
        ),
    ] {
        let text = event.validate().unwrap_err().to_string();
        assert!(text.starts_with(error), "{text}");
    }
}

#[test]
fn events_have_the_format_of_consul() {
    let id = Uuid::parse_str("b54fe110-7af5-cafc-d1fb-afc8ba432b1c").unwrap();
    let payload = Bytes::from_static(b"1609030");
    let event = UserEvent { id, payload, ..event(1, "deploy").event };
    let expected = json!({
        "ID": "b54fe110-7af5-cafc-d1fb-afc8ba432b1c", "Name": "deploy", "Payload": "MTYwOTAzMA==",
        "NodeFilter": "", "ServiceFilter": "", "TagFilter": "", "Version": 1, "LTime": 19
    });
    assert_eq!(ReceivedEvent { event, ltime: 19 }.to_json().to_string(), expected.to_string());
    assert_eq!(index_of(id), 0xb54f_e110_7af5_cafc ^ 0xd1fb_afc8_ba43_2b1c);
}
