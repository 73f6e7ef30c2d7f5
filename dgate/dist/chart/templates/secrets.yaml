{{- /*
An upgrade keeps the generated Secrets by `lookup`. They are immutable, so that a tool without `lookup` gets an error
instead of replacing them at each run.
*/ -}}
{{- $name := include "dgate.name" . -}}

{{- if and (include "dgate.adminSecret" .) (not .Values.admin.existingSecret) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-admin
  {{- include "dgate.metadata" . | nindent 2 }}
immutable: true
data:
  {{- $installed := lookup "v1" "Secret" .Release.Namespace (print $name "-admin") }}
  {{- $installed.data | default (dict "key" (randAlphaNum 32 | b64enc)) | toYaml | nindent 2 }}
{{- end }}

{{- if and (eq .Values.mode "cluster") .Values.cluster.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  {{- include "dgate.metadata" . | nindent 2 }}
spec:
  secretName: {{ $name }}-issued
  dnsNames: [{{ include "dgate.seed" . }}]
  usages: [digital signature, server auth, client auth]
  privateKey: { algorithm: ECDSA }
  issuerRef: {{- toYaml .Values.cluster.issuerRef | nindent 4 }}
{{- else if and (eq .Values.mode "cluster") (not .Values.cluster.existingSecret) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-nodes
  {{- include "dgate.metadata" . | nindent 2 }}
type: kubernetes.io/tls
immutable: true
data:
  {{- with (lookup "v1" "Secret" .Release.Namespace (print $name "-nodes")).data }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  {{- /* The key of the authority is not stored, so nobody can issue another certificate. */}}
  {{- $authority := genCA "dgate cluster" 3650 }}
  {{- $node := genSignedCert "dgate node" nil (list (include "dgate.seed" .)) 3650 $authority }}
  ca.crt: {{ b64enc $authority.Cert }}
  tls.crt: {{ b64enc $node.Cert }}
  tls.key: {{ b64enc $node.Key }}
  {{- end }}
{{- end }}
