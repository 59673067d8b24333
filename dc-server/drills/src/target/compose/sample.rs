//! Compose projects for tests, without Docker.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    ComposeTarget,
    container::{CausewayProcess, Container},
    discovery::DiscoveredProject,
    members::Member,
};
use crate::{processes::containers::DATACENTER_LABEL, target::companion::image::CompanionImage};

/// A name, a datacenter and a network mode.
pub(crate) type Service<'a> = (&'a str, Option<&'a str>, &'a str);

/// Returns a running container with these fields of `docker inspect`.
pub(super) fn container(mut fields: Value) -> Container {
    let state = json!({ "Running": true, "Restarting": false, "Paused": false, "ExitCode": 0, "StartedAt": "" });
    let defaults = json!({
        "Id": "app",
        "State": state,
        "Config": { "Labels": {} },
        "HostConfig": { "NetworkMode": "bridge" },
        "NetworkSettings": {},
    });
    add_missing(&mut fields, &defaults);
    serde_json::from_value(fields).unwrap()
}

fn add_missing(value: &mut Value, defaults: &Value) {
    if value.is_null() {
        *value = defaults.clone();
    }
    for (name, default) in defaults.as_object().into_iter().flatten() {
        add_missing(&mut value[name], default);
    }
}

/// Returns containers with the addresses 10.0.0.1 and so on.
pub(super) fn project(services: &[Service<'_>]) -> Vec<Member> {
    let containers = (1..).zip(services).map(|(number, (name, dc, mode))| {
        let mut labels = json!({ "com.docker.compose.service": name });
        if let Some(dc) = dc {
            labels[DATACENTER_LABEL] = json!(dc);
        }
        let networks = match *mode {
            "bridge" => json!({ "default": { "IPAddress": format!("10.0.0.{number}") } }),
            _ => json!({}),
        };
        container(json!({
            "Id": name,
            "Config": { "Labels": labels },
            "HostConfig": { "NetworkMode": mode },
            "NetworkSettings": { "Networks": networks },
        }))
    });
    let mut members = Member::from_containers(containers.collect()).unwrap();
    for member in members.iter_mut().filter(|member| member.name.starts_with("agent")) {
        member.process = Some(CausewayProcess::Agent(None));
    }
    members
}

pub(crate) fn target(services: &[Service<'_>]) -> ComposeTarget {
    let projects = vec!["shop".to_owned()];
    let found = DiscoveredProject {
        members: project(services),
        notes: Vec::new(),
        started_by: Instant::now(),
    };
    ComposeTarget {
        layout: found.layout(&projects),
        projects,
        image: CompanionImage::tagged(String::new()),
        token: None,
        locks: Vec::new(),
        members: found.members,
        active: BTreeMap::new(),
        events: Vec::new(),
        passed_checks: Default::default(),
    }
}
