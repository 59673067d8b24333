//! Caches the answers of recursors.
//!
//! An answer is cached for the shortest TTL of its records, a negative one as long as the SOA
//! record of the zone allows (RFC 2308).

use std::time::Duration;

use hickory_proto::rr::{RData, Record};
use quick_cache::sync::Cache;
use tokio::time::Instant;

use super::RecursorQuestion;
use crate::dns::answer::DnsReply;

/// Most cached answers; with [`RECORDS_MAX`] they take a few MiB.
const ANSWERS_MAX: usize = 4096;

/// Maximum number of records in a cached answer.
const RECORDS_MAX: usize = 32;

/// Longest time in the cache, whatever the TTL.
const AGE_MAX: Duration = Duration::from_secs(3600);

pub(super) struct RecursorCache(Cache<RecursorQuestion, CachedReply>);

#[derive(Clone)]
struct CachedReply {
    reply: DnsReply,
    stored_at: Instant,
    expires_at: Instant,
}

impl RecursorCache {
    /// Returns a cached answer with the remaining TTLs.
    pub(super) fn get(&self, question: &RecursorQuestion, now: Instant) -> Option<DnsReply> {
        let entry = self.0.get(&cache_key(question)).filter(|entry| now < entry.expires_at)?;
        let age = u32::try_from(now.duration_since(entry.stored_at).as_secs()).unwrap_or(u32::MAX);
        let mut reply = entry.reply;
        for record in all_records(&mut reply) {
            record.decrement_ttl(age);
        }
        Some(reply)
    }

    /// Caches an answer if its TTL allows it.
    pub(super) fn put(&self, question: &RecursorQuestion, reply: &DnsReply, now: Instant) {
        let allowed = cache_time(reply).min(AGE_MAX);
        let records = reply.answers.len() + reply.authorities.len() + reply.additionals.len();
        if allowed.is_zero() || records > RECORDS_MAX {
            return;
        }
        let entry = CachedReply { reply: reply.clone(), stored_at: now, expires_at: now + allowed };
        self.0.insert(cache_key(question), entry);
    }
}

impl Default for RecursorCache {
    fn default() -> Self {
        Self(Cache::new(ANSWERS_MAX))
    }
}

/// Names are case-insensitive.
fn cache_key(question: &RecursorQuestion) -> RecursorQuestion {
    let mut key = question.clone();
    key.query.set_name(question.query.name.to_lowercase());
    key
}

fn all_records(reply: &mut DnsReply) -> impl Iterator<Item = &mut Record> {
    let additionals = reply.additionals.iter_mut().map(|(_, record)| record);
    reply.answers.iter_mut().chain(&mut reply.authorities).chain(additionals)
}

/// Returns how long an answer may be cached.
fn cache_time(reply: &DnsReply) -> Duration {
    let positive = reply.answers.iter().map(|record| record.ttl).min();
    let negative = || {
        reply.authorities.iter().find_map(|record| match &record.data {
            RData::SOA(soa) => Some(record.ttl.min(soa.minimum)),
            _ => None,
        })
    };
    Duration::from_secs(positive.or_else(negative).unwrap_or(0).into())
}

#[cfg(test)]
mod tests {
    use hickory_proto::{
        op::{Query, ResponseCode},
        rr::{
            Name, RecordType,
            rdata::{A, SOA},
        },
    };

    use super::*;

    fn query(name: &str) -> RecursorQuestion {
        RecursorQuestion {
            query: Query::query(Name::from_ascii(name).unwrap(), RecordType::A),
            edns: None,
            authentic_data: false,
            checking_disabled: false,
        }
    }

    fn found(ttls: &[u32]) -> DnsReply {
        let record =
            |ttl: &u32| Record::from_rdata(Name::root(), *ttl, RData::A(A::new(10, 0, 0, 1)));
        DnsReply {
            answers: ttls.iter().map(record).collect(),
            ..DnsReply::code(ResponseCode::NoError)
        }
    }

    fn after(now: Instant, seconds: u64) -> Instant {
        now + Duration::from_secs(seconds)
    }

    #[test]
    fn answer_is_cached_for_the_shortest_ttl() {
        let cache = RecursorCache::default();
        let now = Instant::now();
        cache.put(&query("a.example."), &found(&[9, 5]), now);
        let left = cache.get(&query("A.Example."), after(now, 4)).unwrap();
        assert_eq!(left.answers.iter().map(|record| record.ttl).collect::<Vec<_>>(), [5, 1]);
        assert_eq!(cache.get(&query("a.example."), after(now, 5)), None);
        assert_eq!(cache.get(&query("b.example."), now), None);
        let unchecked = RecursorQuestion { checking_disabled: true, ..query("a.example.") };
        assert_eq!(cache.get(&unchecked, now), None);
    }

    #[test]
    fn negative_answer_is_cached_for_the_soa_minimum() {
        let cache = RecursorCache::default();
        let now = Instant::now();
        let soa = SOA::new(Name::root(), Name::root(), 1, 2, 3, 4, 6);
        let none = DnsReply {
            authorities: vec![Record::from_rdata(Name::root(), 60, RData::SOA(soa))],
            ..DnsReply::code(ResponseCode::NXDomain)
        };
        cache.put(&query("a.example."), &none, now);
        assert!(cache.get(&query("a.example."), after(now, 5)).is_some());
        assert!(cache.get(&query("a.example."), after(now, 6)).is_none());
        let silent = DnsReply::code(ResponseCode::NXDomain);
        cache.put(&query("b.example."), &silent, now);
        assert!(cache.get(&query("b.example."), now).is_none());
    }

    #[test]
    fn answers_are_limited_in_number_and_size() {
        let cache = RecursorCache::default();
        let now = Instant::now();
        for number in 0..2 * ANSWERS_MAX {
            cache.put(&query(&format!("n{number}.example.")), &found(&[60]), now);
        }
        assert!((ANSWERS_MAX / 2..=ANSWERS_MAX).contains(&cache.0.len()));
        cache.put(&query("large.example."), &found(&[60; RECORDS_MAX + 1]), now);
        assert!(cache.get(&query("large.example."), now).is_none());
    }

    #[test]
    fn answers_are_cached_for_at_most_an_hour() {
        let cache = RecursorCache::default();
        let now = Instant::now();
        cache.put(&query("a.example."), &found(&[u32::MAX]), now);
        assert!(cache.get(&query("a.example."), after(now, 3599)).is_some());
        assert!(cache.get(&query("a.example."), after(now, 3600)).is_none());
    }
}
