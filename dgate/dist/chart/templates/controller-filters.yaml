{{- /*
Makes an object's schema reject fields other than those in the list. The usual schema is not enough: unless a client asks for strict
validation, Kubernetes drops a misspelt `plugins`, which leaves the route unprotected. A rule cannot read unknown fields, but can count them.
*/ -}}
{{- define "dgate.onlyFields" -}}
{{- $counts := list -}}
{{- range . }}{{ $counts = append $counts (printf "(has(dyn(self).%s) ? 1 : 0)" .) }}{{ end -}}
x-kubernetes-preserve-unknown-fields: true
x-kubernetes-validations:
  - rule: {{ printf "size(dyn(self)) == %s" (join " + " $counts) | quote }}
    message: {{ printf "unknown field: expected only %s" (join ", " .) | quote }}
{{- end -}}

{{- /*
The CRD is not in the folder `crds`, which Helm installs for every release and never upgrades.
All releases share the CRD, so only the release that installed it manages it.
*/ -}}
{{- if include "dgate.controller" . }}
{{- $installed := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "filters.dgate.io" }}
{{- $hasName := eq .Release.Name (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $installed) }}
{{- $hasNamespace := eq .Release.Namespace (dig "metadata" "annotations" "meta.helm.sh/release-namespace" "" $installed) }}
{{- if or (not $installed) (and $hasName $hasNamespace) }}
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: filters.dgate.io
  {{- include "dgate.labelsWith" (dict "root" . "own" (dict "gateway.networking.k8s.io/policy" "Inherited")) | nindent 2 }}
  # Deleting the CRD would delete all Filters.
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
spec:
  group: dgate.io
  scope: Namespaced
  names: { kind: Filter, listKind: FilterList, plural: filters, singular: filter }
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: { status: {} }
      additionalPrinterColumns:
        - { name: Accepted, type: string, jsonPath: '.status.conditions[?(@.type=="Accepted")].status' }
        - { name: Reason, type: string, jsonPath: '.status.conditions[?(@.type=="Accepted")].reason' }
        - { name: Programmed, type: string, jsonPath: '.status.conditions[?(@.type=="Programmed")].reason' }
        - { name: Age, type: date, jsonPath: .metadata.creationTimestamp }
      schema:
        openAPIV3Schema:
          description: Plugins, modules, consumers and backend settings of DGate for routes and Ingresses.
          type: object
          required: [spec]
          {{- include "dgate.onlyFields" (list "apiVersion" "kind" "metadata" "spec" "status") | nindent 10 }}
          properties:
            spec:
              type: object
              {{- include "dgate.onlyFields" (list "targetRefs" "plugins" "modules" "consumers" "onlyOwnConsumers" "backend") | nindent 14 }}
              properties:
                targetRefs:
                  description: The objects in this namespace that the Filter attaches to.
                  type: array
                  maxItems: 16
                  items:
                    type: object
                    required: [kind, name]
                    {{- include "dgate.onlyFields" (list "group" "kind" "name" "sectionName") | nindent 20 }}
                    properties:
                      group: { type: string, enum: [gateway.networking.k8s.io, ""] }
                      kind: { type: string, enum: [Gateway, ListenerSet, HTTPRoute, GRPCRoute, Service] }
                      name: { type: string, minLength: 1, maxLength: 253 }
                      sectionName:
                        description: The name of a listener, a rule or a port.
                        type: string
                plugins:
                  description: Plugins as on a route. Each is a name, or an object with `name`, `config`, `when`, `unless` and `position`.
                  type: array
                  items:
                    x-kubernetes-preserve-unknown-fields: true
                    # These rules apply only to objects. The error for a misspelt `config` names the closest alternative.
                    required: [name]
                    anyOf:
                      - { required: [config], maxProperties: 2 }
                      - { maxProperties: 1 }
                      - { required: [when], maxProperties: 2 }
                      - { required: [unless], maxProperties: 2 }
                      - { required: [config, when], maxProperties: 3 }
                      - { required: [config, unless], maxProperties: 3 }
                      - { required: [when, unless], maxProperties: 3 }
                      - { required: [config, when, unless], maxProperties: 4 }
                      - { required: [position], maxProperties: 2 }
                      - { required: [config, position], maxProperties: 3 }
                      - { required: [when, position], maxProperties: 3 }
                      - { required: [unless, position], maxProperties: 3 }
                      - { required: [config, when, position], maxProperties: 4 }
                      - { required: [config, unless, position], maxProperties: 4 }
                      - { required: [when, unless, position], maxProperties: 4 }
                      - { required: [config, when, unless, position], maxProperties: 5 }
                modules:
                  description: Modules in TypeScript or JavaScript. Each has one of `source`, `configMap` and `package`.
                  type: array
                  maxItems: 256
                  items:
                    type: object
                    oneOf: [{ required: [source] }, { required: [configMap] }, { required: [package] }]
                    {{- include "dgate.onlyFields" (list "name" "source" "configMap" "package" "env" "permissions") | nindent 20 }}
                    properties:
                      name:
                        description: Runs the module as a plugin, where `plugins` lists it as `module/NAME`.
                        type: string
                      source:
                        description: The code of the module.
                        type: string
                      configMap:
                        description: The entry of a ConfigMap in this namespace that has the code.
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                        required: [name, key]
                        maxProperties: 2
                        properties:
                          name: { type: string }
                          key: { type: string }
                      package:
                        description: A plugin that is shipped with DGate, as `dgate/NAME`.
                        type: string
                      env:
                        description: "Variables. Each is a string, or `{secret: {name, key}}` for a Secret in this namespace."
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                      permissions:
                        type: object
                        {{- include "dgate.onlyFields" (list "net") | nindent 24 }}
                        properties:
                          net:
                            description: The hosts that the module may reach.
                            type: array
                            items: { type: string }
                consumers:
                  description: Clients of this namespace's routes, and of all routes that the Filter applies to.
                  type: array
                  maxItems: 1000
                  items:
                    type: object
                    required: [name]
                    {{- include "dgate.onlyFields" (list "name" "credentials" "groups" "metadata" "disabled") | nindent 20 }}
                    properties:
                      name: { type: string, maxLength: 62, pattern: "^[a-z0-9]([a-z0-9._-]*[a-z0-9])?$" }
                      credentials:
                        description: "Credentials as on a consumer, such as `{key: '${secret:NAME/KEY}'}`."
                        type: array
                        maxItems: 16
                        items: { type: object, x-kubernetes-preserve-unknown-fields: true }
                      groups: { type: array, items: { type: string } }
                      metadata: { type: object, x-kubernetes-preserve-unknown-fields: true }
                      disabled: { type: boolean }
                onlyOwnConsumers:
                  description: Whether the Filter's authentication plugins accept only the Filter's consumers. True by default for a Gateway's Filter with consumers.
                  type: boolean
                backend:
                  description: Settings for the backends, as on a service of the gateway.
                  type: object
                  {{- $backendFields := list "circuit_breaker" "connections" "health_check" "load_balancer" "max_inflight" "retry" "timeouts" }}
                  {{- include "dgate.onlyFields" $backendFields | nindent 18 }}
                  properties:
                    {{- range $backendFields }}
                    {{ . }}: { type: object, x-kubernetes-preserve-unknown-fields: true }
                    {{- end }}
            status:
              description: The conditions, and in `ancestors` the Gateways that use the Filter as a policy.
              type: object
              x-kubernetes-preserve-unknown-fields: true
              # Without it, kstatus would consider a new Filter healthy before the controller has seen it.
              default: { observedGeneration: -1 }
              properties:
                observedGeneration: { type: integer, format: int64 }
{{- end }}
{{- end }}
