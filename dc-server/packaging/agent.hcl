# Configuration of the Causeway agent. Check it with `causeway validate /etc/causeway.d`, then start the agent with
# `systemctl enable --now causeway`. `systemctl reload causeway` applies most changes.
#
# The agent reads all .hcl and .json files of this directory in alphabetical order. Files that are not readable for the
# group causeway are errors: after you create one, run `chgrp causeway FILE && chmod 640 FILE`.

datacenter = "dc1"
data_dir   = "/var/lib/causeway"

# Address that other agents reach. The default is the private address of this machine.
# bind_addr = "10.1.0.1"

# Servers of the datacenter.
# retry_join = ["10.1.0.1", "10.1.0.2", "10.1.0.3"]

# Certificates are required on agents that other machines can reach. `causeway tls ca create` and `causeway tls cert
# create` create them.
# tls {
#   defaults {
#     ca_file   = "/etc/causeway.d/ca.pem"
#     cert_file = "/etc/causeway.d/agent.pem"
#     key_file  = "/etc/causeway.d/agent-key.pem"
#   }
# }

# On the three or five servers of the datacenter. Other machines run client agents.
# server             = true
# bootstrap_expect   = 3
# primary_datacenter = "dc1"
# retry_join_wan     = ["10.2.0.1", "10.3.0.1"]

# The log goes to the journal. To also write it to a file, which logrotate rotates, use this one:
# log_file = "/var/log/causeway/causeway.log"
