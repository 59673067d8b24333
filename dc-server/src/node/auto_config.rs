//! Settings that a client agent gets from the servers (`auto_config`).
//!
//! ```text
//! files, flags ──▶ configuration ──▶ servers: certificate, settings
//!      │                                          │ lowest precedence
//!      └──────────────▶ configuration ◀───────────┘
//! ```

use cli::config_text::{ConfigFormat, SourceText};

use super::enrolment;
use crate::config::{self, HostInfo, LoadedConfig, flags::ConfigSources};

/// Name of the settings in errors and warnings.
const SOURCE_NAME: &str = "auto_config";

/// Adds the settings from the servers to `sources` and loads the configuration again. Waits until a
/// server responds, unless settings are stored. Returns other configurations unchanged.
pub async fn load(
    sources: &mut ConfigSources,
    loaded: LoadedConfig,
) -> anyhow::Result<LoadedConfig> {
    let enrolment = loaded.agent.enrolment.as_ref();
    let Some(enrolment) = enrolment.filter(|it| it.intro_token.is_some()) else {
        return Ok(loaded);
    };
    let settings = enrolment::settings(&loaded.agent, enrolment).await?;
    sources.defaults = Some(SourceText {
        name: SOURCE_NAME.to_owned(),
        format: ConfigFormat::Json,
        body: settings.to_string(),
    });
    Ok(config::load(sources, &HostInfo::detect())?)
}
