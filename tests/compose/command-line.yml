# Written for Consul's image, with flags only. The test changes the image and adds the secret.
services:
  server:
    image: hashicorp/consul
    command: agent -server -bootstrap-expect=3 -node=server -client=0.0.0.0 -ui
    volumes: ["./data:/consul/data"]
  second:
    image: hashicorp/consul
    command: consul agent -server -data-dir /var/lib/consul -retry-join server
  third:
    image: hashicorp/consul
    entrypoint: [consul, agent, -server, -data-dir=/tmp/consul, -join=server]
