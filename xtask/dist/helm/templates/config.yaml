{{- if lt (int .Values.replicas) (int .Values.controllers) }}
{{- fail "replicas must be at least controllers" }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-config
  labels: {{- include "ottla.labels" . | nindent 4 }}
data:
  {{- range until (int .Values.replicas) }}
  node-{{ . }}.properties: | {{- include "ottla.properties" (list $ .) | trim | nindent 4 }}
  {{- end }}
