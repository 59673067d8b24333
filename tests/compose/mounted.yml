# Written for Consul's image, with mounted files. The test changes the image and adds the secret.
services:
  server:
    image: hashicorp/consul
    command: agent -bootstrap-expect=1
    volumes: ["./server.json:/consul/config/server.json:ro"]
  client:
    image: hashicorp/consul
    command: agent -config-dir=/consul/config
    user: consul
    read_only: true
    volumes: ["./client.hcl:/consul/config/client.hcl:ro"]
