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
  {{- include "dgate.labels" . | nindent 2 }}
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
      schema:
        # Unknown fields are preserved so that the controller can fail closed. Otherwise Kubernetes
        # would drop a misspelt `plugins`, leaving the route unprotected.
        openAPIV3Schema:
          description: Plugins and modules of DGate for an HTTPRoute or an Ingress.
          type: object
          x-kubernetes-preserve-unknown-fields: true
          required: [spec]
          # apiVersion, kind, metadata and spec. A fifth would be a misindented `spec` field.
          maxProperties: 4
          properties:
            spec:
              type: object
              x-kubernetes-preserve-unknown-fields: true
              properties:
                plugins:
                  description: Plugins as on a route. Each is a name, or an object with `name` and `config`.
                  type: array
                  items: { x-kubernetes-preserve-unknown-fields: true }
                modules:
                  description: Modules in TypeScript or JavaScript. Each has either `source` or `configMap`.
                  type: array
                  items:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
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
                        properties:
                          name: { type: string }
                          key: { type: string }
                      env:
                        description: "Variables. Each is a text, or `{secret: {name, key}}` for a Secret in this namespace."
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                      permissions:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          net:
                            description: The hosts that the module may reach.
                            type: array
                            items: { type: string }
{{- end }}
{{- end }}
