# docs/kubernetes.md explains these values.

image:
  # Build it from the archive's Dockerfile, and push it to your registry.
  repository: ottla
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Every pod is a broker. Empty a broker before you lower this.
replicas: 3
# The first pods are also controllers. This cannot change after the installation.
controllers: 3
# The default is a random id, which the first installation stores. Set it if you use `helm template`.
clusterId: ""
clusterDomain: cluster.local

# Broker keys, such as `log.retention.hours: 24`. Put numbers above 2^53 in quotes.
config: {}

# The pod label that becomes broker.rack. A pod without the label has no rack. "" turns racks off.
rackLabel: topology.kubernetes.io/zone

tls:
  # A Secret with tls.crt, tls.key and ca.crt. It turns on TLS for every Kafka listener.
  secretName: ""
  # An entry of that Secret with both the key and the certificate, such as cert-manager's
  # tls-combined.pem. With it, a renewed certificate needs no restart.
  combinedPem: ""

sasl:
  # A Secret with admin-password and node-password. It turns on SASL for every Kafka listener, and ACLs.
  secretName: ""

storage:
  size: 100Gi
  # The default is the cluster's default class.
  className: ""

resources:
  requests:
    cpu: 500m
    memory: 1Gi

# The time for a restarted pod to rejoin its ISRs, before a rolling update stops the next one.
minReadySeconds: 30
terminationGracePeriodSeconds: 120

podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
