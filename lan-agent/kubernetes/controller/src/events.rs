//! Reports failovers and problems in the log, and as Events of the Service.
//!
//! A task of its own writes the Events, so that they never delay a failover. A problem is reported when
//! it appears, and counts in the metrics until it is gone.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use decisions::{names::CONTROLLER, view::ServiceView};
use k8s_openapi::api::core::v1::ObjectReference;
use kube::runtime::events::{Event, EventType, Recorder, Reporter};
use tokio::sync::mpsc;
use tracing::{info, warn};

use crate::{kubernetes::request, metrics::Metrics};

/// Enough for several thousand Services that fail over at once.
const QUEUE_LEN_MAX: usize = 8192;

/// The API server rejects longer notes.
const NOTE_LEN_MAX: usize = 1024;

#[derive(Clone)]
pub(crate) struct Events {
    queue: mpsc::Sender<(ObjectReference, Event)>,
    metrics: Arc<Metrics>,
}

/// The present problems of one Service that have the same reason.
pub(crate) struct Warnings {
    events: Events,
    reason: &'static str,
    notes: Vec<String>,
}

impl Events {
    pub(crate) fn start(client: kube::Client, pod: &str, metrics: Arc<Metrics>) -> Self {
        let reporter = Reporter { controller: CONTROLLER.into(), instance: Some(pod.into()) };
        let (queue, mut queued) = mpsc::channel(QUEUE_LEN_MAX);
        tokio::spawn(async move {
            while let Some((service, event)) = queued.recv().await {
                // One recorder would merge Events with the same reason, although their notes differ.
                let recorder = Recorder::new(client.clone(), reporter.clone());
                if let Err(error) = request(recorder.publish(&event, &service)).await {
                    warn!(%error, "Event not written");
                }
            }
        });
        Self { queue, metrics }
    }

    pub(crate) fn inform(&self, view: &ServiceView, reason: &str, note: &str) {
        info!(service = %view.key, reason, "{note}");
        self.publish(view, EventType::Normal, reason, note);
    }

    /// Reports a problem once. To count in the metrics until it is gone, a problem needs [`Self::warnings`].
    pub(crate) fn warn(&self, view: &ServiceView, reason: &str, note: &str) {
        warn!(service = %view.key, reason, "{note}");
        self.publish(view, EventType::Warning, reason, note);
    }

    pub(crate) fn warnings(&self, reason: &'static str) -> Warnings {
        Warnings { events: self.clone(), reason, notes: Vec::new() }
    }

    fn publish(&self, view: &ServiceView, type_: EventType, reason: &str, note: &str) {
        let Some(service) = &view.service else { return };
        let reference = ObjectReference {
            api_version: Some("v1".into()),
            kind: Some("Service".into()),
            namespace: Some(view.key.namespace.clone()),
            name: Some(view.key.name.clone()),
            uid: Some(service.metadata.uid.clone()),
            ..ObjectReference::default()
        };
        let note = Some(note[..note.floor_char_boundary(NOTE_LEN_MAX)].to_owned());
        let event = Event {
            type_,
            reason: reason.into(),
            note,
            action: "Reconcile".into(),
            secondary: None,
        };
        if self.queue.try_send((reference, event)).is_err() {
            warn!(service = %view.key, "Event dropped, because too many are waiting");
        }
    }
}

impl Warnings {
    pub(crate) fn set(&mut self, view: &ServiceView, notes: impl IntoIterator<Item = String>) {
        let notes = Vec::from_iter(notes);
        for note in notes.iter().filter(|note| !self.notes.contains(note)) {
            self.events.warn(view, self.reason, note);
        }
        self.events.metrics.warnings.fetch_add(notes.len(), Relaxed);
        self.events.metrics.warnings.fetch_sub(self.notes.len(), Relaxed);
        self.notes = notes;
    }
}

impl Drop for Warnings {
    fn drop(&mut self) {
        self.events.metrics.warnings.fetch_sub(self.notes.len(), Relaxed);
    }
}
