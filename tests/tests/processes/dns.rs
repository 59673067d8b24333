//! What resolvers expect of the DNS interface. `main_uses` tests its names.

mod clients;
