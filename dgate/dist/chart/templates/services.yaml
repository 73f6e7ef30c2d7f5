{{- $name := include "dgate.name" . -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  {{- include "dgate.metadata" . | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.externalTrafficPolicy }}
  externalTrafficPolicy: {{ . }}
  {{- end }}
  selector: {{- include "dgate.selector" . | nindent 4 }}
  ports:
    - { name: http, port: {{ .Values.service.port }}, targetPort: http }
    {{- if include "dgate.https" . }}
    - { name: https, port: {{ .Values.service.tlsPort }}, targetPort: https }
    {{- end }}
    {{- if include "dgate.http3" . }}
    - { name: http3, port: {{ .Values.service.tlsPort }}, targetPort: http3, protocol: UDP }
    {{- end }}
    {{- range include "dgate.extraPorts" . | fromJsonArray }}
    - { name: {{ .name }}, port: {{ .port }}, targetPort: {{ .name }} }
    {{- end }}
---
# All pods, also those that are not ready: the nodes find each other here, and Prometheus finds the metrics.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  {{- include "dgate.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "dgate.selector" . | nindent 4 }}
  ports:
    - { name: status, port: 9081, targetPort: status }
    {{- if eq .Values.mode "cluster" }}
    - { name: cluster, port: 9090, targetPort: cluster }
    {{- end }}
{{- if .Values.admin.expose }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-admin
  {{- include "dgate.metadata" . | nindent 2 }}
spec:
  selector: {{- include "dgate.selector" . | nindent 4 }}
  ports:
    - { name: admin, port: 9080, targetPort: admin }
{{- end }}
