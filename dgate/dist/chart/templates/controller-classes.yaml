{{- if include "dgate.controller" . }}
{{- $controller := .Values.controller }}
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata:
  name: {{ quote $controller.className }}
  {{- include "dgate.labels" . | nindent 2 }}
  {{- if $controller.defaultClass }}
  annotations:
    ingressclass.kubernetes.io/is-default-class: "true"
  {{- end }}
spec:
  controller: dgate.io/controller
{{- $hasApi := .Capabilities.APIVersions.Has "gateway.networking.k8s.io/v1/GatewayClass" }}
{{- if kindIs "bool" $controller.gatewayClass | ternary $controller.gatewayClass $hasApi }}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata:
  name: {{ quote $controller.className }}
  {{- include "dgate.labels" . | nindent 2 }}
spec:
  controllerName: dgate.io/controller
{{- end }}
{{- end }}
