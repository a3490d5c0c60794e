apiVersion: v2
name: lally
description: A distributed in-memory key-value database that speaks the Redis protocol and HTTP
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.27.0-0"
