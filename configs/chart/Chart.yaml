apiVersion: v2
name: coord
description: A strongly consistent key-value store for locks, leader election, service discovery and configuration
type: application
version: 3.0.0
appVersion: 3.0.0
# The spread of the pods needs nodeTaintsPolicy.
kubeVersion: ">=1.26.0-0"
