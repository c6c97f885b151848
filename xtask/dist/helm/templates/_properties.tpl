{{/* The keys for TLS and SASL, as YAML. */}}
{{- define "ottla.security" -}}
{{- $tls := .Values.tls.secretName }}
{{- $sasl := .Values.sasl.secretName }}
{{- $protocol := printf "%s%s" (ternary "SASL_" "" (ne $sasl "")) (ternary "SSL" "PLAINTEXT" (ne $tls "")) }}
listener.security.protocol.map: CLIENTS:{{ $protocol }},BROKERS:{{ $protocol }},CONTROLLER:{{ $protocol }}
{{- if or $tls $sasl }}
config.providers: secret
config.providers.secret.class: org.apache.kafka.common.config.provider.DirectoryConfigProvider
config.providers.secret.param.allowed.paths: /etc/ottla
{{- end }}
{{- if $tls }}
ssl.keystore.type: PEM
{{- with .Values.tls.combinedPem }}
ssl.keystore.location: /etc/ottla/tls/{{ . }}
{{- else }}
ssl.keystore.key: ${secret:/etc/ottla/tls:tls.key}
ssl.keystore.certificate.chain: ${secret:/etc/ottla/tls:tls.crt}
{{- end }}
ssl.truststore.type: PEM
ssl.truststore.location: /etc/ottla/tls/ca.crt
listener.name.brokers.ssl.client.auth: required
listener.name.controller.ssl.client.auth: required
{{- else if .Values.tls.combinedPem }}
{{- fail "tls.combinedPem needs tls.secretName" }}
{{- end }}
{{- if $sasl }}
{{- $plain := "org.apache.kafka.common.security.plain.PlainLoginModule required" }}
{{- $node := "\"${secret:/etc/ottla/sasl:node-password}\"" }}
sasl.enabled.mechanisms: PLAIN
sasl.mechanism.inter.broker.protocol: PLAIN
sasl.mechanism.controller.protocol: PLAIN
{{- range list "brokers" "controller" }}
listener.name.{{ . }}.plain.sasl.jaas.config: {{ $plain }} username="node" password={{ $node }} user_node={{ $node }};
{{- end }}
listener.name.clients.sasl.enabled.mechanisms: PLAIN,SCRAM-SHA-512
listener.name.clients.plain.sasl.jaas.config: {{ $plain }} user_admin="${secret:/etc/ottla/sasl:admin-password}";
listener.name.clients.scram-sha-512.sasl.jaas.config: org.apache.kafka.common.security.scram.ScramLoginModule required;
authorizer.class.name: org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users: User:admin;User:node
{{- end }}
{{- end }}

{{/* The keys that differ between pods, or that the other manifests rely on, as YAML. */}}
{{- define "ottla.nodeKeys" -}}
{{- $root := first . }}
{{- $host := include "ottla.host" . }}
{{- $isController := lt (last .) (int $root.Values.controllers) }}
{{- $voters := list }}
{{- range until (int $root.Values.controllers) }}
{{- $voters = append $voters (printf "%d@%s:9093" . (include "ottla.host" (list $root .))) }}
{{- end }}
node.id: {{ last . }}
process.roles: broker{{ if $isController }},controller{{ end }}
listeners: CLIENTS://:9092,BROKERS://:9094{{ if $isController }},CONTROLLER://:9093{{ end }}
advertised.listeners: CLIENTS://{{ $host }}:9092,BROKERS://{{ $host }}:9094{{ if $isController }},CONTROLLER://{{ $host }}:9093{{ end }}
inter.broker.listener.name: BROKERS
controller.listener.names: CONTROLLER
controller.quorum.voters: {{ join "," $voters }}
log.dirs: /var/lib/ottla/data
ottla.metrics.listeners: 0.0.0.0:9404
{{- end }}

{{/*
The properties file of a pod. The argument is that of "ottla.host". Nothing in it depends on
`replicas`, so that adding a pod restarts no other.
*/}}
{{- define "ottla.properties" -}}
{{- $root := first . }}
{{- $keys := include "ottla.security" $root | fromYaml }}
{{- $factor := min 3 $root.Values.controllers }}
{{- range list "default" "offsets.topic" "transaction.state.log" "share.coordinator.state.topic" }}
{{- $_ := set $keys (printf "%s.replication.factor" .) $factor }}
{{- end }}
{{- range list "min.insync.replicas" "transaction.state.log.min.isr" "share.coordinator.state.topic.min.isr" }}
{{- $_ := set $keys . (min 2 $factor) }}
{{- end }}
{{- $fixed := include "ottla.nodeKeys" . | fromYaml }}
{{- range $key, $value := $root.Values.config }}
{{- if or (hasKey $fixed $key) (has $key (list "broker.id" "broker.rack" "ottla.cluster.id" "listener.security.protocol.map")) }}
{{- fail (printf "config: the chart sets %s" $key) }}
{{- end }}
{{- /* The nodes depend on the chart's entries of these lists. */}}
{{- $separator := get (dict "super.users" ";" "config.providers" ",") $key }}
{{- if and $separator (hasKey $keys $key) }}
{{- $value = printf "%s%s%v" (get $keys $key) $separator $value }}
{{- end }}
{{- $_ := set $keys $key $value }}
{{- end }}
{{- range $key, $value := $fixed }}
{{- $_ := set $keys $key $value }}
{{- end }}
{{- range $key, $value := $keys }}
{{- /* Helm reads every number of a file as a float, and would print 1e+06. */}}
{{- if and (kindIs "float64" $value) (eq $value (floor $value)) }}
{{- $value = int64 $value }}
{{- end }}
{{ $key }}={{ toString $value | replace "\\" "\\\\" | replace "\n" "\\n" | replace "\r" "\\r" }}
{{- end }}
{{- end }}
