//! The addresses of the containers that a fault has stopped or frozen. A name that resolves only to them is of no use to a
//! caller, so its DNS probe fails.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use parking_lot::Mutex;

/// The target writes the addresses, and the probers read them.
#[derive(Debug, Clone, Default)]
pub(crate) struct DownAddresses(Arc<Mutex<BTreeSet<IpAddr>>>);

impl DownAddresses {
    pub(crate) fn replace(&self, addresses: BTreeSet<IpAddr>) {
        *self.0.lock() = addresses;
    }

    /// Fails if all records of a DNS answer, one in each line, are addresses that are down.
    pub(crate) fn check(&self, answer: &str) -> Result<(), String> {
        let down = self.0.lock();
        if answer.lines().all(|record| record.parse().is_ok_and(|address| down.contains(&address)))
        {
            let addresses = Vec::from_iter(answer.lines()).join(", ");
            return Err(format!(
                "the name only leads to containers that the fault has stopped: {addresses}"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_needs_one_record_that_is_not_down() {
        let down = DownAddresses::default();
        down.replace(["10.0.0.1".parse().unwrap()].into());
        assert!(down.check("10.0.0.1").is_err());
        assert!(down.check("10.0.0.1\n10.0.0.2").is_ok() && down.check("db.example.com.").is_ok());
    }
}
