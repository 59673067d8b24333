//! Reads the containers again, and keeps the faults in place while containers restart or appear.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

use futures::future::join_all;

use super::{
    ComposeTarget,
    actions::Action,
    container::{self, Container},
    members::{self, CompanionNeed, Member},
};
use crate::{
    drill::DrillError,
    target::{
        TargetEvent,
        companion::{
            connection::{CompanionConnection, CompanionRole},
            image::CompanionImage,
        },
    },
};

impl ComposeTarget {
    /// Reads the containers. A restarted or new one gets its companion, and all get their routes.
    pub(super) async fn refresh(&mut self) -> Result<(), DrillError> {
        if !self.impairments().is_empty() {
            self.count_packets().await;
        }
        let has_changed = self.read_containers().await?;

        // A container that has appeared in a datacenter shares the faults in its links.
        for fault in self.active.values_mut().filter(|_| has_changed) {
            if let Ok(action @ Action::Impair(_)) =
                Action::of(&fault.fault, &self.members, &fault.leaders)
            {
                fault.action = action;
            }
        }
        for sender in Vec::from_iter(self.impairments().into_iter().flat_map(|it| it.senders())) {
            self.members[sender].require(CompanionNeed::Links);
        }

        let has_attached = attach_companions(&mut self.members, &self.image).await;
        if has_attached.map_err(DrillError::FaultEnded)? || has_changed {
            self.set_routes().await.map_err(DrillError::FaultEnded)?;
        }
        Ok(())
    }

    /// Updates the members, and records what they did by themselves. Returns whether a container has started.
    async fn read_containers(&mut self) -> Result<bool, DrillError> {
        let found = Member::from_containers(container::of_projects(&self.projects).await?)?;
        let mut found = BTreeMap::from_iter(found.into_iter().map(|it| (it.id().to_owned(), it)));
        let mut changes = Vec::new();
        for (index, member) in self.members.iter_mut().enumerate() {
            let now = found
                .remove(member.id())
                .map_or_else(|| member.container.removed(), |it| it.container);
            changes.extend(change(member, &now).map(|what| (index, what, now.is_running())));
            member.was_healthy |= now.health() == Some("healthy") && now.is_running();
            member.has_run |= now.is_alive() && !now.state.paused;
            member.container = now;
        }
        for new in found.into_values() {
            changes.extend(new.has_run.then(|| (self.members.len(), "started".to_owned(), true)));
            self.members.push(new);
        }

        let has_started = changes.iter().any(|(.., is_running)| *is_running);
        for (index, what, _) in changes {
            if !self.members[index].origin.is_down.load(Ordering::Relaxed) {
                self.events.push(TargetEvent { who: members::title(&self.members, index), what });
            }
        }
        Ok(has_started)
    }

    /// Adds the packets that the companions have dropped or delayed to the faults that cover their links.
    pub(super) async fn count_packets(&mut self) {
        let counts = join_all(self.members.iter().map(async |member| {
            let companion = member.origin.companion.load_full().filter(|it| it.can_impair)?;
            // A companion that has exited is noticed by `check_faults`.
            companion.take_counts().await.ok()
        }));
        for (sender, counts) in counts.await.into_iter().enumerate() {
            for (to, counts) in counts.into_iter().flatten() {
                let has_address = |member: &Member| member.container.addresses().any(|it| it == to);
                let Some(receiver) = self.members.iter().position(has_address) else { continue };
                for fault in self.active.values_mut() {
                    if matches!(&fault.action, Action::Impair(it) if it.covers(sender, receiver)) {
                        fault.packets.add(counts);
                    }
                }
            }
        }
    }

    /// Returns why a fault was no longer in place at the last inspection.
    pub(super) fn check_faults(&self) -> Result<(), String> {
        for active in self.active.values() {
            // The fault is translated again, so that it covers containers that have started since its injection.
            let selected = Action::of(&active.fault, &self.members, &active.leaders);
            for index in selected.as_ref().unwrap_or(&active.action).silences() {
                if self.members[index].container.is_active() {
                    let name = members::title(&self.members, index);
                    return Err(format!("{name} runs during \"{}\"", active.fault));
                }
            }
        }
        for member in self.members.iter().filter(|member| member.container.is_running()) {
            let is_attached = member.missing_companion().is_none();
            if is_attached
                && member.origin.companion.load().as_ref().is_some_and(|it| it.has_exited())
            {
                return Err(format!("the companion of {} has exited", member.name));
            }
        }
        Ok(())
    }
}

/// Says what a container has done since the last inspection.
fn change(member: &Member, now: &Container) -> Option<String> {
    let before = &member.container;
    if now.is_running() && now.state.started_at != before.state.started_at {
        Some(if member.has_run { "restarted" } else { "started" }.to_owned())
    } else if before.is_running() && !now.is_running() {
        Some(format!("exited with code {}", now.state.exit_code))
    } else {
        None
    }
}

/// Gives each running member the companion that it needs. Returns whether any got a new one.
pub(super) async fn attach_companions(
    members: &mut [Member],
    image: &CompanionImage,
) -> Result<bool, String> {
    let results = join_all(members.iter().map(async |member| match member.missing_companion() {
        Some(role) => attach(member, image, role).await,
        None => Ok(false),
    }));
    let results = results.await;

    for (member, _) in members.iter_mut().zip(&results).filter(|(_, result)| **result == Ok(true)) {
        member.attached_to = Some(member.container.state.started_at.clone());
    }
    results.into_iter().try_fold(false, |any, result| Ok(result? || any))
}

/// Returns `false` if the container has exited meanwhile. It then gets its companion after the next start.
async fn attach(
    member: &Member,
    image: &CompanionImage,
    role: CompanionRole<'_>,
) -> Result<bool, String> {
    let start = async {
        let companion =
            CompanionConnection::start(image, role).await.map_err(|error| error.to_string())?;
        if companion.can_impair {
            companion.impair(Vec::new()).await?;
        }
        Ok::<_, String>(companion)
    };
    let reason = match start.await {
        Ok(companion) => {
            member.origin.companion.store(Some(Arc::new(companion)));
            return Ok(true);
        }
        Err(reason) => reason,
    };

    let now = container::list(&[&format!("--filter=id={}", member.id())]).await;
    let started_at = &member.container.state.started_at;
    if now.is_ok_and(|all| {
        !all.iter().any(|it| it.is_running() && it.state.started_at == *started_at)
    }) {
        return Ok(false);
    }
    let hint = match role {
        CompanionRole::Links { .. } => {
            ". Faults in links need /dev/net/tun, NET_ADMIN and NET_RAW from Docker"
        }
        CompanionRole::Requests(_) | CompanionRole::Lock(_) => "",
    };
    Err(format!("cannot start a companion for {}: {reason}{hint}", member.name))
}
