apiVersion: v2
name: ringfort
description: A Redis-protocol-compatible cache and key-value server, sharded and replicated through Raft
type: application
version: 0.7.0
appVersion: "0.7.0"
kubeVersion: ">=1.27.0-0"
