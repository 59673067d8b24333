# Written for Consul's image, with variables. The test changes the image and adds the secret.
services:
  server:
    image: hashicorp/consul
    command: agent -server -bootstrap -node=server
    environment:
      CONSUL_BIND_INTERFACE: eth0
      CONSUL_CLIENT_INTERFACE: eth0
      CONSUL_ALLOW_PRIVILEGED_PORTS: ""
      CONSUL_HTTP_ADDR: server:8500
      CONSUL_LOCAL_CONFIG: '{"datacenter": "lab", "acl": {"enabled": true, "default_policy": "deny"}}'
