//! The command line against real agents. Commands of one feature are tested in its folder.

mod diagnostics;
mod encodings;
mod escaping;
mod lock;
mod status;
