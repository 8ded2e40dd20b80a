apiVersion: v2
name: quorate
description: A Raft-replicated, transactional key-value cache that any Redis client can use
type: application
version: 0.5.0
appVersion: "0.5.0"
kubeVersion: ">=1.30.0-0"
