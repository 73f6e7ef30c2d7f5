apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "dgate.name" . }}
  {{- include "dgate.metadata" . | nindent 2 }}
data:
  dgate.yaml: |
    {{- include "dgate.config" . | nindent 4 }}
  {{- range $name, $text := .Values.files }}
  {{ quote $name }}: {{ toJson $text }}
  {{- end }}
