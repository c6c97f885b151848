apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- include "ottla.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ .Values.replicas }}
  # No pod becomes ready without a majority of the controllers.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "ottla.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "ottla.labels" . | nindent 8 }}
      annotations:
        checksum/config: {{ include "ottla.properties" (list . 0) | sha256sum | quote }}
        {{- range $key, $value := .Values.podAnnotations }}
        {{ quote $key }}: {{ quote $value }}
        {{- end }}
    spec:
      automountServiceAccountToken: false
      # A Service named kafka would otherwise set variables that look like broker keys.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      affinity: {{ toJson .Values.affinity }}
      topologySpreadConstraints:
        {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "ottla.selector" $ | nindent 14 }}
        {{- end }}
      containers:
        - name: ottla
          image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command:
            - /bin/ottla
            - server
            - /etc/ottla/config/node-$(POD_INDEX).properties
            - --override
            - ottla.cluster.id=$(POD_CLUSTER)
            {{- if .Values.rackLabel }}
            - --override
            - broker.rack=$(POD_RACK)
            {{- end }}
          env:
            - name: POD_INDEX
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            - name: POD_CLUSTER
              valueFrom:
                configMapKeyRef:
                  name: {{ .Release.Name }}-identity
                  key: clusterId
            {{- with .Values.rackLabel }}
            - name: POD_RACK
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['{{ . }}']
            {{- end }}
          ports:
            - { name: clients, containerPort: 9092 }
            - { name: controller, containerPort: 9093 }
            - { name: brokers, containerPort: 9094 }
            - { name: metrics, containerPort: 9404 }
          livenessProbe:
            httpGet: { path: /health, port: metrics }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /ready, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 5
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: data, mountPath: /var/lib/ottla }
            - { name: config, mountPath: /etc/ottla/config, readOnly: true }
            {{- range $kind := list "tls" "sasl" }}
            {{- if (get $.Values $kind).secretName }}
            - { name: {{ $kind }}, mountPath: /etc/ottla/{{ $kind }}, readOnly: true }
            {{- end }}
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ .Release.Name }}-config
        {{- range $kind := list "tls" "sasl" }}
        {{- with (get $.Values $kind).secretName }}
        - name: {{ $kind }}
          secret:
            secretName: {{ quote . }}
            # 0440
            defaultMode: 288
        {{- end }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.storage.size }}
