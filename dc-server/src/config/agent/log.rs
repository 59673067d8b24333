//! Settings of the log.

use cli::logging::LogOptions;
use host::log::{
    self,
    file::{LogFileConfig, LogRetention},
    syslog::{Facility, SyslogConfig},
};
use tracing::Level;

use crate::config::{
    build::ConfigBuilder,
    keys::{
        ConfigKey,
        ValueKind::{Bool, Integer, Text, Time},
        used,
    },
};

pub(in crate::config) const KEYS: &[ConfigKey] = &[
    used("log_level", Text).reloadable().flag(
        "log-level=level",
        "Log level: trace, debug, info, warn or err. The default is info.",
    ),
    used("log_json", Bool).flag("log-json", "Log in JSON format."),
    used("log_file", Text)
        .flag("log-file=path", "Also log to a file, or to consul.log in a directory."),
    used("log_file_only", Bool),
    used("log_rotate_bytes", Integer)
        .flag("log-rotate-bytes=bytes", "Size at which the log file is rotated."),
    used("log_rotate_duration", Time)
        .flag("log-rotate-duration=duration", "Age at which the log file is rotated."),
    used("log_rotate_max_files", Integer).flag(
        "log-rotate-max-files=count",
        "Number of rotated log files to keep. The default is 0 (all); -1 keeps none.",
    ),
    used("enable_syslog", Bool).flag("syslog", "Also send the log to syslog."),
    used("syslog_facility", Text).default_text("LOCAL0"),
    used("syslog_socket", Text).default_text("/dev/log"),
];

impl ConfigBuilder<'_> {
    pub(super) fn log(&mut self) -> LogOptions {
        let name = self.optional_text("log_level").unwrap_or("INFO");
        let level = log::parse_level(name).unwrap_or_else(|| {
            let expected = "one of TRACE, DEBUG, INFO, WARN and ERR";
            self.add_bad_value("log_level", expected, format!("{name:?}"));
            Level::INFO
        });
        let file = self.log_file();
        let file_only = self.bool("log_file_only");
        if file_only && file.is_none() {
            self.warn("log_file_only has no effect without log_file");
        }
        LogOptions { level, json: self.bool("log_json"), file, file_only }
    }

    pub(super) fn syslog(&mut self) -> Option<SyslogConfig> {
        let socket = self.path("syslog_socket")?;
        let name = self.text("syslog_facility")?;
        if !self.bool("enable_syslog") {
            return None;
        }
        let facility = Facility::from_name(name);
        if facility.is_none() {
            let expected = "a facility such as DAEMON or LOCAL0";
            self.add_bad_value("syslog_facility", expected, format!("{name:?}"));
        }
        Some(SyslogConfig { socket, facility: facility? })
    }

    fn log_file(&mut self) -> Option<LogFileConfig> {
        let path = self.path("log_file");
        let bytes_max = self.positive_count("log_rotate_bytes");
        let age_max = Some(self.duration("log_rotate_duration")).filter(|age| !age.is_zero());
        let retention = match self.integer("log_rotate_max_files") {
            0 => LogRetention::All,
            // A negative number removes all rotated files, as in Consul.
            count => LogRetention::Latest(usize::try_from(count).unwrap_or(0)),
        };
        path.map(|path| LogFileConfig { path, bytes_max, age_max, retention })
    }
}
