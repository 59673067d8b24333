//! Declares metrics: the name, kind, labels and help text of each one in a row.
//!
//! ```text
//! series! {
//!     /// Requests to other datacenters.
//!     pub struct RequestMetrics {
//!         /// Requests, by datacenter and outcome.
//!         answered: Counter by dc, outcome = "causeway.requests.answered",
//!         /// Requests in progress.
//!         active: Gauge = "causeway.requests.active" formerly "causeway.requests.under_way",
//!     }
//! }
//! ```
//!
//! `RequestMetrics::resolve()` registers them. A metric without labels is a handle, so that recording
//! is a single atomic operation; [`Series::with`] returns the handle for certain labels. A metric
//! with a former name is exported under both names, because dashboards depend on them.
//!
//! A series whose labels name something that can end, such as a service, has to end with it
//! ([`Series::remove`]), because the number of series is limited.

use std::{iter::zip, marker::PhantomData, sync::Arc};

pub use metrics::{Counter, Gauge, Histogram};
use metrics::{CounterFn, GaugeFn, HistogramFn, Label};

/// The `metrics` crate cannot remove a series. So a registration with this target in its metadata tells
/// the recorder to remove the series instead.
pub const REMOVAL_TARGET: &str = "causeway::series::removal";

/// A metric with labels.
pub struct Series<T, const LABELS: usize> {
    name: &'static str,
    former_names: &'static [&'static str],
    labels: [&'static str; LABELS],
    kind: PhantomData<T>,
}

impl<T: SeriesKind, const LABELS: usize> Series<T, LABELS> {
    /// Describes the metric to the recorder of this process.
    pub fn new(
        name: &'static str,
        former_names: &'static [&'static str],
        labels: [&'static str; LABELS],
        help: &'static str,
    ) -> Self {
        for name in [name].iter().chain(former_names) {
            T::describe(name, help.trim());
        }
        Self { name, former_names, labels, kind: PhantomData }
    }

    /// Returns the handle for these values of the labels.
    pub fn with(&self, values: [&str; LABELS]) -> T {
        let register = |name| T::register(name, self.labels_with(values));
        let former = self.former_names.iter().map(|name| register(name));
        former.fold(register(self.name), T::joined)
    }

    /// Ends the series with these values of the labels, if it exists. Its handles have no effect
    /// afterwards, and [`Self::with`] starts a new series at 0.
    ///
    /// statsd keeps the last value of a gauge, so set a gauge to its final value first.
    pub fn remove(&self, values: [&str; LABELS]) {
        for name in [self.name].iter().chain(self.former_names) {
            T::remove(name, self.labels_with(values));
        }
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
    /// Returns a handle that records in both series.
    fn joined(self, other: Self) -> Self;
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

            fn joined(self, other: Self) -> Self {
                Self::from_arc(Arc::new(Joined(self, other)))
            }
        }
    };
}

series_kind!(Counter, describe_counter, counter);
series_kind!(Gauge, describe_gauge, gauge);
series_kind!(Histogram, describe_histogram, histogram);

struct Joined<T>(T, T);

impl CounterFn for Joined<Counter> {
    fn increment(&self, value: u64) {
        self.0.increment(value);
        self.1.increment(value);
    }

    fn absolute(&self, value: u64) {
        self.0.absolute(value);
        self.1.absolute(value);
    }
}

impl GaugeFn for Joined<Gauge> {
    fn increment(&self, value: f64) {
        self.0.increment(value);
        self.1.increment(value);
    }

    fn decrement(&self, value: f64) {
        self.0.decrement(value);
        self.1.decrement(value);
    }

    fn set(&self, value: f64) {
        self.0.set(value);
        self.1.set(value);
    }
}

impl HistogramFn for Joined<Histogram> {
    fn record(&self, value: f64) {
        self.0.record(value);
        self.1.record(value);
    }
}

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
            $field:ident: $kind:ident $(by $($label:ident),+)? = $series:literal $(formerly $former:literal)?,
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
                            $crate::series::Series::new($series, &[$($former)?], labels, concat!($($help),+));
                        $crate::series!(@value series $($($label)+)?)
                    },
                )*}
            }
        }
    )*};
}
