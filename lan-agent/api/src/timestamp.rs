//! Times of records.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

/// Milliseconds since 1970. In JSON a date and time in UTC, as in RFC 3339.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Timestamp(pub u64);

impl Timestamp {
    pub fn of(time: OffsetDateTime) -> Self {
        Self(u64::try_from(time.unix_timestamp_nanos() / 1_000_000).unwrap_or_default())
    }

    /// Parses a date and time. `None` if it is invalid or before 1970.
    pub fn parse(text: &str) -> Option<Self> {
        let nanos = OffsetDateTime::parse(text, &Rfc3339).ok()?.unix_timestamp_nanos();
        u64::try_from(nanos / 1_000_000).ok().filter(|_| nanos >= 0).map(Self)
    }
}

impl Serialize for Timestamp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let nanos = i128::from(self.0) * 1_000_000;
        let time = OffsetDateTime::from_unix_timestamp_nanos(nanos);
        let text = time.ok().and_then(|time| time.format(&Rfc3339).ok());
        // Only years above 9999 have no text.
        serializer.serialize_str(text.as_deref().unwrap_or("9999-12-31T23:59:59Z"))
    }
}

impl<'de> Deserialize<'de> for Timestamp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::parse(&text).ok_or_else(|| D::Error::custom("expected a date and time"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_in_utc_with_milliseconds() {
        let json = |ms| serde_json::to_string(&Timestamp(ms)).unwrap();
        assert_eq!(json(1_700_000_000_123), "\"2023-11-14T22:13:20.123Z\"");
        assert_eq!(json(1_700_000_000_000), "\"2023-11-14T22:13:20Z\"");
        let read = |text: &str| serde_json::from_str::<Timestamp>(text).ok();
        assert_eq!(
            read("\"2023-11-14T23:13:20.1234567+01:00\""),
            Some(Timestamp(1_700_000_000_123))
        );
        assert_eq!(read("\"0001-01-01T00:00:00Z\""), None);
        assert_eq!(read(&json(u64::MAX)), Timestamp::parse("9999-12-31T23:59:59Z"));
    }
}
