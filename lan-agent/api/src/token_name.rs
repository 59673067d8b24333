//! The names of the tokens that an agent uses itself, as in `/v1/agent/token/NAME`.

primitives::named_enum! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum TokenName {
        /// For requests without a token, and for what has no token of its own.
        Default = "default",
        /// For the agent itself, such as the registration of its node.
        Agent = "agent",
        /// Permits access to this agent while no server is reachable. Not known to the servers.
        AgentRecovery = "agent_recovery",
        /// For replication from the primary datacenter.
        Replication = "replication",
        /// For services and checks that are defined in files.
        ConfigFileServiceRegistration = "config_file_service_registration",
        /// For DNS questions.
        Dns = "dns",
    }
}

impl TokenName {
    /// Parses a name. Also accepts the names that Consul has replaced.
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "acl_token" => Some(TokenName::Default),
            "acl_agent_token" => Some(TokenName::Agent),
            "acl_agent_master_token" | "agent_master" => Some(TokenName::AgentRecovery),
            "acl_replication_token" => Some(TokenName::Replication),
            name => Self::from_name(name),
        }
    }
}
