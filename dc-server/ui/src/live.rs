//! Sends a page again when it has changed.
//!
//! The script of a page requests the same URL with the version of the content that it shows. The answer
//! is the complete page as soon as its version differs, or status 204 after [`WAIT`]. Until then, the
//! agent waits with blocking queries for changes of what the page shows.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};

pub(crate) use host::web_pages::VERSION_HEADER;

/// How long a request waits for a change. Shorter than the timeouts of common proxies.
pub(crate) const WAIT: Duration = Duration::from_secs(50);

/// Minimum time between two versions of a page, so that a busy datacenter does not keep the agent busy.
pub(crate) const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Maximum time between two versions.
const INTERVAL_MAX: Duration = Duration::from_secs(30);

/// The pause after a page is this many times as long as its rendering, including the time that it waited
/// for other pages.
const PAUSE_FACTOR: u32 = 9;

/// Elements whose content changes all the time, without being news.
const VARYING: [(&str, &str); 2] = [("<time", "</time>"), ("<data", "</data>")];

/// Returns how long to wait after a page was rendered: large pages are updated less often, so that all open
/// pages together use a small part of a processor.
pub(crate) fn pause_after(rendering: Duration) -> Duration {
    (rendering * PAUSE_FACTOR).clamp(INTERVAL_MIN, INTERVAL_MAX)
}

/// Returns a number that differs if the content differs in more than ages and measurements.
pub(crate) fn version(html: &str) -> String {
    let mut hasher = DefaultHasher::new();
    let mut rest = html;
    loop {
        let starts = VARYING.iter().filter_map(|(open, close)| Some((rest.find(open)?, *close)));
        let Some((start, close)) = starts.min() else { break };
        let end = rest[start..].find(close).map_or(rest.len(), |end| start + end + close.len());
        rest[..start].hash(&mut hasher);
        rest = &rest[end..];
    }
    rest.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{pause_after, version};

    #[test]
    fn large_pages_are_updated_less_often() {
        let pause = |millis| pause_after(Duration::from_millis(millis)).as_millis();
        assert_eq!([10, 500, 60_000].map(pause), [1_000, 4_500, 30_000]);
    }

    #[test]
    fn ages_do_not_change_the_version() {
        let page = |age: u32, text: &str| {
            format!(
                "<p>lost for <time datetime=\"PT{age}S\">{age} s</time>, <data>{age}</data> {text}</p>"
            )
        };
        assert_eq!(version(&page(1, "a")), version(&page(20, "a")));
        assert_ne!(version(&page(1, "a")), version(&page(1, "b")));
    }
}
