apiVersion: v2
name: web
description: The application of the tests
version: 1.0.0
