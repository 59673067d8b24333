//! Orders the writes to Kubernetes so that a Service always has endpoints.
//!
//! ```text
//! away:  write the imported slices ──▶ detach the selector
//! back:  attach the selector ──▶ Kubernetes lists the pods again ──▶ delete the imported slices
//! ```
//!
//! The caller stops at the first write that fails, and [`retreat`]s if that lasts. No progress is stored: each step follows from the
//! objects, so another replica can continue at any point.

use crate::{
    companions,
    import::{self, Import},
    names::DETACHED_LABEL,
    objects::{EndpointSlice, Labels, Service},
    view::{Mode, ServiceView, pods_in},
};

#[derive(Debug, Clone, PartialEq)]
pub enum Write {
    ApplySlice(Box<EndpointSlice>),
    DeleteSlice(String),
    ApplyCompanion(Box<Service>),
    DeleteCompanion(String),
    SetSelector(Labels),
    /// `None` removes the annotation.
    SetShares(Option<String>),
}

/// Returns the next writes. Without an import, the traffic stays where it is.
pub fn decide(view: &ServiceView, import: Option<&Import>) -> Vec<Write> {
    let mut writes = Vec::new();
    // Kubernetes deletes the dependents of a deleted Service.
    let Some(service) = view.service.as_deref() else { return writes };
    let mut selector = match &view.mode {
        Mode::Active(settings) => {
            settings.selector.as_ref().unwrap_or(&service.spec.selector).clone()
        }
        Mode::Frozen(selector) | Mode::LocalOnly(selector) => selector.clone(),
        Mode::Released => service.spec.selector.clone(),
    };
    let wanted = import.map_or(&[][..], |import| &import.slices);
    let outdated =
        wanted.iter().filter(|it| !view.imported_slices().any(|old| is_current(old, it)));
    writes.extend(outdated.map(|slice| Write::ApplySlice(Box::new(slice.clone()))));

    let is_frozen = matches!(view.mode, Mode::Frozen(_));
    let may_stay_detached = view.can_detach() || (is_frozen && view.has_local_slices);
    let stays_detached = may_stay_detached && service.is_detached() && view.is_importing();
    let detach = import.map_or(stays_detached, |import| import.detach);
    selector.remove(DETACHED_LABEL);
    selector.extend(detach.then(|| (DETACHED_LABEL.into(), "true".into())));
    if selector != service.spec.selector {
        writes.push(Write::SetSelector(selector));
    }

    let may_delete = detach || has_its_pods(view, service);
    if may_delete && import.is_some() {
        let names = view.imported_slices().map(|slice| &slice.metadata.name);
        let unused = names.filter(|name| wanted.iter().all(|slice| slice.metadata.name != **name));
        writes.extend(unused.cloned().map(Write::DeleteSlice));
    }

    // A change of the Service would make the next change of its selector fail, so this comes afterwards.
    if let Some(import) = import.filter(|import| import.shares.as_ref() != service.shares()) {
        writes.push(Write::SetShares(import.shares.clone()));
    }
    if !is_frozen {
        let is_due = |write: &Write| may_delete || !matches!(write, Write::DeleteCompanion(_));
        writes.extend(companion_writes(view).into_iter().filter(is_due));
    }
    writes
}

/// Returns the writes that still get the traffic to the ready pods while Kubernetes keeps rejecting one
/// write of `import`.
pub fn retreat(view: &ServiceView, import: &Import, rejected: &Write) -> Vec<Write> {
    match rejected {
        // The slices that are out of date go, and the selector takes over.
        Write::ApplySlice(_) if view.has_ready_pods() => {
            let mut slices = import.slices.clone();
            slices.retain(|wanted| {
                view.imported_slices().any(|existing| is_current(existing, wanted))
            });
            decide(view, Some(&Import { slices, ..Import::default() }))
        }
        // A new selector may find ready pods.
        Write::ApplySlice(_) => decide(view, None),
        // The Service stays detached, so its slices have to list the pods.
        Write::SetSelector(_) if view.has_ready_pods() && !import.detach => {
            let is_detached = view.service.as_ref().is_some_and(|service| service.is_detached());
            if is_detached { decide(view, Some(&import::own_pods(view))) } else { Vec::new() }
        }
        _ => Vec::new(),
    }
}

fn companion_writes(view: &ServiceView) -> Vec<Write> {
    let local = view.active().and_then(|(service, settings)| companions::local(service, settings));
    let wan = view
        .active()
        .and_then(|(service, settings)| companions::wan(service, settings, view.wan.as_deref()));
    let writes = [(&view.local, local), (&view.wan, wan)].map(|pair| match pair {
        (Some(existing), Some(wanted))
            if view.owns(existing) && companions::needs_replacement(existing, &wanted) =>
        {
            Some(Write::DeleteCompanion(existing.metadata.name.clone()))
        }
        (Some(existing), Some(wanted)) if companions::is_current(existing, &wanted) => None,
        (_, Some(wanted)) => Some(Write::ApplyCompanion(Box::new(wanted))),
        (Some(existing), None) if view.owns(existing) => {
            Some(Write::DeleteCompanion(existing.metadata.name.clone()))
        }
        (_, None) => None,
    });
    writes.into_iter().flatten().collect()
}

/// Tells whether Kubernetes routes each port that has a ready pod to a pod again.
fn has_its_pods(view: &ServiceView, service: &Service) -> bool {
    !service.is_detached()
        && service.spec.ports.iter().all(|port| {
            let native = view.slices.iter().filter(|slice| !slice.is_imported());
            pods_in(native, &port.name).values().any(|pod| pod.is_ready)
                || !view.pods(&port.name).values().any(|pod| pod.is_ready)
        })
}

fn is_current(existing: &EndpointSlice, wanted: &EndpointSlice) -> bool {
    existing.metadata.name == wanted.metadata.name
        && existing.metadata.owner_references == wanted.metadata.owner_references
        && existing.ports == wanted.ports
        && existing.endpoints == wanted.endpoints
}
