{{- $name := printf "%s-identity" .Release.Name }}
{{- $stored := (lookup "v1" "ConfigMap" .Release.Namespace $name).data | default dict }}
{{- /* 22 characters of Base64 hold 16 bytes, so the last one has four zero bits. */}}
{{- $id := .Values.clusterId | default $stored.clusterId | default (printf "%sA" (randAlphaNum 21)) }}
{{- $identity := dict "clusterId" $id "controllers" (toString .Values.controllers) }}
{{- range $key, $value := $stored }}
{{- if ne $value (get $identity $key) }}
{{- fail (printf "%s was %s when this cluster was founded, and cannot change" $key $value) }}
{{- end }}
{{- end }}
# The volumes belong to this identity. It outlives the release, as they do.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "ottla.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
immutable: true
data: {{- toYaml $identity | nindent 2 }}
