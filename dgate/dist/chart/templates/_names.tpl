{{/* A StatefulSet adds 11 characters to its name in a label, which has at most 63. */}}
{{- define "dgate.name" -}}
{{- $release := .Release.Name | replace "." "-" -}}
{{- $name := contains "dgate" $release | ternary $release (print $release "-dgate") -}}
{{- .Values.fullnameOverride | default $name | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{/* The DNS name of all pods. The search path of a pod adds the domain of the Kubernetes cluster. */}}
{{- define "dgate.seed" -}}
{{ include "dgate.name" . }}-nodes.{{ .Release.Namespace }}.svc
{{- end -}}

{{- define "dgate.selector" -}}
app.kubernetes.io/name: dgate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* The namespace and the labels of each object. */}}
{{- define "dgate.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
{{ include "dgate.labels" . }}
{{- end -}}

{{- define "dgate.labels" -}}
labels:
  {{- include "dgate.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
  helm.sh/chart: {{ print .Chart.Name "-" .Chart.Version | replace "+" "_" }}
{{- end -}}

{{- define "dgate.replicas" -}}
{{- $default := get (dict "single" 1 "stateless" 2 "cluster" .Values.cluster.voters) .Values.mode -}}
{{- kindIs "invalid" .Values.replicas | ternary $default .Values.replicas -}}
{{- end -}}

{{/* The Secret with the key of the Admin API, if it needs one. With the controller, an Ingress could lead to loopback. */}}
{{- define "dgate.adminSecret" -}}
{{- $isOpen := and .Values.admin.expose (not (dig "admin" "auth" "" .Values.config)) -}}
{{- if or $isOpen (include "dgate.controller" .) -}}
{{- .Values.admin.existingSecret | default (print (include "dgate.name" .) "-admin") -}}
{{- end -}}
{{- end -}}
