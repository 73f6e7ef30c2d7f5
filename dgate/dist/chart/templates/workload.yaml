{{- $name := include "dgate.name" . -}}
{{- $replicas := include "dgate.replicas" . -}}
{{- $stateless := eq .Values.mode "stateless" -}}
apiVersion: apps/v1
kind: {{ include "dgate.workloadKind" . }}
metadata:
  name: {{ $name }}
  {{- include "dgate.metadata" . | nindent 2 }}
  # checks.yaml validates upgrades against these annotations.
  annotations:
    dgate/mode: {{ .Values.mode }}
    {{- if eq .Values.mode "cluster" }}
    dgate/voters: {{ quote .Values.cluster.voters }}
    {{- end }}
spec:
  {{- if and (ne $replicas "autoscaler") (not .Values.daemonSet) }}
  replicas: {{ $replicas }}
  {{- end }}
  selector:
    matchLabels: {{- include "dgate.selector" . | nindent 6 }}
  template: {{- include "dgate.pod" . | nindent 4 }}
  {{- if $stateless }}
  {{ empty .Values.daemonSet | ternary "strategy" "updateStrategy" }}:
    {{- if .Values.hostNetwork }}
    # A surge pod could not bind the same host ports.
    rollingUpdate: { maxUnavailable: 1, maxSurge: 0 }
    {{- else }}
    rollingUpdate: { maxUnavailable: 0, maxSurge: 25% }
    {{- end }}
  {{- else }}
  serviceName: {{ $name }}-nodes
  # No node is ready before the cluster has formed. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # These templates are immutable, so they have no version label.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: {{ .Values.storage.size }} } }
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
  {{- end }}
{{- if and .Values.disruptionBudget.enabled (ne .Values.mode "single") (not .Values.daemonSet) }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  {{- include "dgate.metadata" . | nindent 2 }}
spec:
  maxUnavailable: {{ .Values.disruptionBudget.maxUnavailable | default 1 }}
  # A pod that does not start must not block the maintenance of its node.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "dgate.selector" . | nindent 6 }}
{{- end }}
