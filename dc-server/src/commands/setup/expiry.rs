//! Chooses the day on which the certificates of a datacenter expire.
//!
//! No failover helps if all datacenters expire together. So each gets the first day, at least a year
//! ahead, that is far enough from the days of the others: three new datacenters get 365, 395 and 425
//! days. If the CA expires before that day, the datacenter gets the last free day that the CA covers.

use cli::tls::CERTIFICATE_DAYS;
use time::{Date, Duration};

/// Time to notice one expired datacenter, and to renew the next.
const GAP_DAYS: i64 = 30;

pub(super) struct ExpirySchedule {
    pub today: Date,
    pub ca_expires: Date,
    pub datacenter_count: usize,
}

impl ExpirySchedule {
    /// Returns a day that is not before `current`. `None` if the CA expires too soon for a renewal.
    pub(super) fn choose(&self, current: Option<Date>, others: &[Date]) -> Option<Date> {
        let year = i64::from(CERTIFICATE_DAYS);
        let ca_days = (self.ca_expires - self.today).whole_days();
        let current_days = current.map_or(0, |day| (day - self.today).whole_days());

        // More than 13 datacenters do not fit into a year, so they share it evenly.
        let gap_count = (self.datacenter_count as i64 - 1).max(1);
        let gap = Duration::days((year / gap_count).clamp(1, GAP_DAYS));

        let full = year.max(current_days)..=ca_days;
        let shortened = (current_days.max(0) + 1..=year.min(ca_days)).rev();
        let mut days = full.chain(shortened).map(|days| self.today + Duration::days(days));
        days.find(|day| others.iter().all(|other| (*day - *other).abs() >= gap))
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, proptest};
    use time::macros::date;

    use super::*;

    fn new_federation(datacenter_count: usize) -> (ExpirySchedule, Vec<Date>) {
        let schedule = ExpirySchedule {
            today: date!(2030 - 01 - 01),
            ca_expires: date!(2035 - 01 - 01),
            datacenter_count,
        };
        let mut days = Vec::new();
        for _ in 0..datacenter_count {
            days.push(schedule.choose(None, &days).unwrap());
        }
        (schedule, days)
    }

    #[test]
    fn many_datacenters_share_a_year_evenly() {
        for (count, gap) in [(3, 30), (13, 30), (14, 28), (74, 5)] {
            let (_, days) = new_federation(count);
            assert_eq!(days[0], date!(2031 - 01 - 01));
            assert!(
                days.windows(2).all(|pair| (pair[1] - pair[0]).whole_days() == gap),
                "{days:?}"
            );
        }
    }

    #[test]
    fn the_end_of_the_ca_shortens_renewals_and_then_stops_them() {
        let schedule = ExpirySchedule { today: date!(2034 - 06 - 01), ..new_federation(2).0 };
        let last = schedule.choose(Some(schedule.today), &[schedule.ca_expires]);
        assert_eq!(last, Some(date!(2034 - 12 - 02)));
        assert_eq!(schedule.choose(last, &[schedule.ca_expires]), None);
    }

    proptest! {
        #[test]
        fn renewals_stay_apart_and_within_the_ca(count in 1..=13_usize, renewals in vec((0..13_usize, 0..200_i64), 20)) {
            let (mut schedule, mut days) = new_federation(count);
            for (index, waited) in renewals {
                schedule.today += Duration::days(waited);
                let current = days.remove(index % count);
                let day = schedule.choose(Some(current), &days).unwrap_or(current);
                assert!(current <= day && day <= schedule.ca_expires);
                assert!(days.iter().all(|other| (day - *other).whole_days().abs() >= 30));
                days.push(day);
            }
        }
    }
}
