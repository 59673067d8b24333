apiVersion: v2
name: causeway
description: One Causeway datacenter, and the controller that fails Services over to other datacenters
version: 0.7.0
appVersion: 0.7.0
# The images have no shell, so the pods need the preStop action `sleep`.
kubeVersion: ">=1.30.0-0"
