//! Keeps secrets out of logs.

use serde::{Deserialize, Serialize};

/// A value that may contain secrets. `Debug` never shows it.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[derive(derive_more::Debug, derive_more::From, derive_more::Deref)]
#[serde(transparent)]
#[debug("[hidden]")]
pub struct Confidential<T>(pub T);
