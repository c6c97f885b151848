apiVersion: v2
name: ottla
description: An Ottla cluster, which serves Apache Kafka's clients and tools
type: application
version: 0.1.0
appVersion: "0.1.0"
# Pods have the label apps.kubernetes.io/pod-index from this version.
kubeVersion: ">=1.28.0-0"
