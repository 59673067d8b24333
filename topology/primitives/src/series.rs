//! Declares metrics: the name, kind, labels and help text of each one in a row.
//!
//! ```text
//! series! {
//!     /// Requests to other datacenters.
//!     pub struct RequestMetrics {
//!         /// Requests, by datacenter and outcome.
//!         answered: Counter by dc, outcome = "causeway.requests.answered",
//!         /// Requests in progress.
//!         active: Gauge = "causeway.requests.active",
//!     }
//! }
//! ```
//!
//! `RequestMetrics::resolve()` registers them. A metric without labels is a handle, so that recording
//! is a single atomic operation; [`Series::with`] returns the handle for certain labels.
//!
//! A series whose labels name something that can end, such as a service, has to end with it
//! ([`Series::remove`]), because the number of series is limited.

use std::{iter::zip, marker::PhantomData};

use metrics::Label;
pub use metrics::{Counter, Gauge, Histogram};

/// The `metrics` crate cannot remove a series. So a registration with this target in its metadata tells
/// the recorder to remove the series instead.
pub const REMOVAL_TARGET: &str = "causeway::series::removal";

/// A metric with labels.
pub struct Series<T, const LABELS: usize> {
    name: &'static str,
    labels: [&'static str; LABELS],
    kind: PhantomData<T>,
}

impl<T: SeriesKind, const LABELS: usize> Series<T, LABELS> {
    /// Describes the metric to the recorder of this process.
    pub fn new(name: &'static str, labels: [&'static str; LABELS], help: &'static str) -> Self {
        T::describe(name, help.trim());
        Self { name, labels, kind: PhantomData }
    }

    /// Returns the handle for these values of the labels.
    pub fn with(&self, values: [&str; LABELS]) -> T {
        T::register(self.name, self.labels_with(values))
    }

    /// Ends the series with these values of the labels, if it exists. Its handles have no effect
    /// afterwards, and [`Self::with`] starts a new series at 0.
    ///
    /// statsd keeps the last value of a gauge, so set a gauge to its final value first.
    pub fn remove(&self, values: [&str; LABELS]) {
        T::remove(self.name, self.labels_with(values));
    }

    fn labels_with(&self, values: [&str; LABELS]) -> Vec<Label> {
        zip(self.labels, values).map(|(label, value)| Label::new(label, value.to_owned())).collect()
    }
}

/// Counter, gauge or histogram.
pub trait SeriesKind {
    fn describe(name: &'static str, help: &'static str);
    fn register(name: &'static str, labels: Vec<Label>) -> Self;
    fn remove(name: &'static str, labels: Vec<Label>);
}

macro_rules! series_kind {
    ($kind:ident, $describe:ident, $register:ident) => {
        impl SeriesKind for $kind {
            fn describe(name: &'static str, help: &'static str) {
                metrics::$describe!(name, help);
            }

            fn register(name: &'static str, labels: Vec<Label>) -> Self {
                metrics::$register!(name, labels)
            }

            fn remove(name: &'static str, labels: Vec<Label>) {
                let _handle = metrics::$register!(target: REMOVAL_TARGET, name, labels);
            }
        }
    };
}

series_kind!(Counter, describe_counter, counter);
series_kind!(Gauge, describe_gauge, gauge);
series_kind!(Histogram, describe_histogram, histogram);

/// Declares structs of metrics ([`mod@crate::series`]). The doc comment of a field is its help text.
#[macro_export]
macro_rules! series {
    (@type $kind:ident) => { $crate::series::$kind };
    (@type $kind:ident $($label:ident)+) => {
        $crate::series::Series<$crate::series::$kind, { [$(stringify!($label)),+].len() }>
    };
    (@value $series:ident) => { $series.with([]) };
    (@value $series:ident $($label:ident)+) => { $series };
    ($(
        $(#[$attribute:meta])*
        $vis:vis struct $name:ident {$(
            $(#[doc = $help:literal])+
            $field:ident: $kind:ident $(by $($label:ident),+)? = $series:literal,
        )*}
    )*) => {$(
        $(#[$attribute])*
        $vis struct $name {
            $($(#[doc = $help])+ $vis $field: $crate::series!(@type $kind $($($label)+)?),)*
        }

        impl $name {
            /// Registers the metrics with the recorder of this process.
            $vis fn resolve() -> Self {
                Self {$(
                    $field: {
                        let labels = [$($(stringify!($label)),+)?];
                        let series =
                            $crate::series::Series::new($series, labels, concat!($($help),+));
                        $crate::series!(@value series $($($label)+)?)
                    },
                )*}
            }
        }
    )*};
}
