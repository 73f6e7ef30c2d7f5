{{- /* Rejects values that conflict with each other or the installed release. Renders nothing. */ -}}
{{- $mode := .Values.mode -}}
{{- $replicas := include "dgate.replicas" . -}}
{{- $voters := int .Values.cluster.voters -}}

{{- if not (regexMatch "^[a-z]" (include "dgate.name" .)) -}}
  {{- fail "the name of a Service must start with a letter: set fullnameOverride" -}}
{{- end -}}
{{- $autoscaling := .Values.autoscaling | default dict -}}
{{- if and (or .Values.daemonSet $autoscaling.enabled) (ne $mode "stateless") -}}
  {{- fail "daemonSet and autoscaling need mode=stateless" -}}
{{- end -}}
{{- if gt (list .Values.daemonSet $autoscaling.enabled (not (kindIs "invalid" .Values.replicas)) | compact | len) 1 -}}
  {{- fail "daemonSet, autoscaling.enabled and replicas exclude each other: keep one" -}}
{{- end -}}
{{- if and $autoscaling.enabled (lt (int $autoscaling.maxReplicas) (max 1 $autoscaling.minReplicas)) -}}
  {{- fail "autoscaling.maxReplicas must be at least autoscaling.minReplicas" -}}
{{- end -}}
{{- range list "loadBalancerIP" "loadBalancerClass" "loadBalancerSourceRanges" -}}
  {{- if and (get $.Values.service .) (ne $.Values.service.type "LoadBalancer") -}}
    {{- fail (printf "service.%s needs service.type=LoadBalancer" .) -}}
  {{- end -}}
{{- end -}}
{{- if and .Values.service.nodePorts (eq .Values.service.type "ClusterIP") -}}
  {{- fail "service.nodePorts needs service.type=NodePort or LoadBalancer" -}}
{{- end -}}
{{- if and .Values.serviceAccountName (.Values.serviceAccount).annotations -}}
  {{- fail "serviceAccount.annotations are for the account of the chart: remove serviceAccountName, or annotate your own account" -}}
{{- end -}}
{{- if and (eq $replicas "autoscaler") (ne $mode "stateless") -}}
  {{- fail "replicas=autoscaler needs mode=stateless" -}}
{{- end -}}
{{- if and (eq $mode "single") (gt (int $replicas) 1) -}}
  {{- fail "mode=single has one pod: for more replicas, set mode=cluster or mode=stateless" -}}
{{- end -}}
{{- if and (eq $mode "cluster") (gt (int $replicas) 0) (lt (int $replicas) $voters) -}}
  {{- fail (printf "replicas must be at least cluster.voters, which is %d" $voters) -}}
{{- end -}}
{{- if and .Values.cluster.existingSecret .Values.cluster.issuerRef -}}
  {{- fail "cluster.existingSecret and cluster.issuerRef exclude each other: remove one" -}}
{{- end -}}
{{- if gt (list (.Values.counters).redis (.Values.counters).existingSecret (.Values.config.counters).redis | compact | len) 1 -}}
  {{- fail "counters.redis, counters.existingSecret and config.counters.redis exclude each other: keep one" -}}
{{- end -}}
{{- if and .Values.admin.existingSecret (not (include "dgate.adminSecret" .)) -}}
  {{- fail "admin.existingSecret needs controller.enabled=true, or admin.expose=true without config.admin.auth" -}}
{{- end -}}
{{- range keys (include "dgate.chartLabels" . | fromYaml) -}}
  {{- if hasKey ($.Values.commonLabels | default dict) . -}}
    {{- fail (printf "the chart sets the label %s: remove it from commonLabels" .) -}}
  {{- end -}}
{{- end -}}
{{- if and (.Values.networkPolicy).enabled .Values.hostNetwork -}}
  {{- fail "a NetworkPolicy does not protect pods with hostNetwork: remove networkPolicy.enabled, and use the firewall of the nodes" -}}
{{- end -}}
{{- if hasKey (.Values.files | default dict) "dgate.yaml" -}}
  {{- fail "files cannot have dgate.yaml: put its content under config" -}}
{{- end -}}
{{- if eq (toString .Values.config.storage) "none" -}}
  {{- if ne $mode "stateless" -}}
    {{- fail "config.storage=none needs mode=stateless" -}}
  {{- end -}}
{{- else if and (eq $mode "stateless") (hasKey .Values.config "storage") -}}
  {{- fail "config.storage needs mode=single or mode=cluster" -}}
{{- end -}}
{{- if and (ne $mode "cluster") (hasKey .Values.config "cluster") -}}
  {{- fail "config.cluster needs mode=cluster" -}}
{{- end -}}

{{- range $path, $instead := dict
  "reload" "remove it"
  "proxy.listen" "use service.port"
  "proxy.tls.listen" "use service.tlsPort"
  "proxy.drain_delay" "use shutdown.drainSeconds"
  "proxy.shutdown_timeout" "use shutdown.timeoutSeconds"
  "admin.listen" "use admin.expose"
  "admin.status_listen" "remove it"
  "storage.path" "remove it"
  "cluster.expect" "use cluster.voters"
  "cluster.tls" "use cluster.existingSecret"
  "cluster.listen" "remove it"
  "cluster.seeds" "remove it"
  "cluster.bootstrap" "remove it"
-}}
  {{- $value := $.Values.config -}}
  {{- range splitList "." $path -}}
    {{- $value = get (kindIs "map" $value | ternary $value dict) . -}}
  {{- end -}}
  {{- if $value -}}
    {{- fail (printf "the chart sets config.%s: %s" $path $instead) -}}
  {{- end -}}
{{- end -}}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "dgate.name" .) -}}
  {{- $was := dig "metadata" "annotations" "dgate/mode" $mode . -}}
  {{- $had := dig "metadata" "annotations" "dgate/voters" 0 . | int -}}
  {{- if ne $was $mode -}}
    {{- fail (printf "this release has mode=%s, which cannot change: install another release, and restore a backup there" $was) -}}
  {{- end -}}
  {{- $keepsUser := hasKey ($.Values.securityContext | default dict) "runAsUser" -}}
  {{- if and (ne (empty .spec.template.spec.hostNetwork) (empty $.Values.hostNetwork)) (not $keepsUser) -}}
    {{- fail "hostNetwork can change the user of the gateway: set securityContext.runAsUser to the owner of the volumes, or install another release" -}}
  {{- end -}}
  {{- if and (gt (int $replicas) 0) (lt (int $replicas) $had) -}}
    {{- fail (printf "the cluster has %d voters: first lower cluster.voters with replicas=%d, wait for the restart, then lower replicas" $had $had) -}}
  {{- end -}}
{{- end -}}
