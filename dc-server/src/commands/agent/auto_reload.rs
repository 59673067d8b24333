//! `auto_reload_config`: notices changes of the configuration files, and of the certificates that they name.
//!
//! Compares contents, so it also works with replaced symbolic links (Kubernetes) and on network file systems. A change
//! counts when two reads in sequence agree, so that files are not applied while they are written.

use std::{path::PathBuf, slice, time::Duration};

use cli::config_text::{self, ConfigFormat};
use tokio::{sync::mpsc, task::spawn_blocking, time::sleep};

use crate::config::{self, HostInfo, LoadedConfig, flags::ConfigSources};

const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, PartialEq, Eq)]
struct FileDigests {
    /// `None`: unreadable.
    configuration: Option<u64>,
    certificates: Vec<(PathBuf, Option<u64>)>,
}

/// Returns a channel with a message for each change. It is closed if the setting is off.
pub(super) fn watch(sources: &ConfigSources, loaded: &LoadedConfig) -> mpsc::Receiver<()> {
    let (sender, changes) = mpsc::channel(1);
    if loaded.agent.auto_reload {
        let applied = FileDigests::new(Some(loaded.digest), loaded.settings.certificate_paths());
        tokio::spawn(run(sources.clone(), applied, sender));
    }
    changes
}

async fn run(sources: ConfigSources, mut applied: FileDigests, changes: mpsc::Sender<()>) {
    let mut last = applied.clone();
    while !changes.is_closed() {
        sleep(INTERVAL).await;
        let sources = sources.clone();
        let known = last.clone();
        let Ok(current) = spawn_blocking(move || known.read_again(&sources)).await else { return };
        if current == last && current != applied {
            applied.clone_from(&current);
            let _already_pending = changes.try_send(());
        }
        last = current;
    }
}

impl FileDigests {
    fn new(configuration: Option<u64>, certificates: Vec<PathBuf>) -> Self {
        let with_digest = |path| {
            // With a format, this reads all files of a directory.
            let texts = config_text::read(slice::from_ref(&path), Some(ConfigFormat::Hcl));
            (path, texts.ok().as_deref().map(config::digest))
        };
        Self { configuration, certificates: certificates.into_iter().map(with_digest).collect() }
    }

    fn read_again(self, sources: &ConfigSources) -> Self {
        let texts = sources.read().ok().filter(|_| sources.check_links().is_ok());
        let configuration = texts.as_deref().map(config::digest);
        let changed = texts.filter(|_| configuration != self.configuration);
        let certificates = match changed
            .map(|texts| config::build(sources, &texts, &HostInfo::detect()))
        {
            Some(Ok(loaded)) => loaded.settings.certificate_paths(),
            Some(Err(_)) | None => self.certificates.into_iter().map(|(path, _)| path).collect(),
        };
        Self::new(configuration, certificates)
    }
}
