{{- define "dgate.host" -}}
{{- $service := .Values.service -}}
{{- $isDualStack := hasSuffix "DualStack" ($service.ipFamilyPolicy | default "") -}}
{{- or .Values.ipv6 $isDualStack (has "IPv6" ($service.ipFamilies | default list)) | ternary "[::]" "0.0.0.0" -}}
{{- end -}}

{{/* The ports in the pod for `service.port` and `service.tlsPort`. */}}
{{- define "dgate.httpPort" -}}
{{- if .Values.hostNetwork }}{{ .Values.service.port }}{{ else }}8080{{ end -}}
{{- end -}}

{{- define "dgate.httpsPort" -}}
{{- if .Values.hostNetwork }}{{ .Values.service.tlsPort }}{{ else }}8443{{ end -}}
{{- end -}}

{{/* Not empty if the gateway serves HTTPS. */}}
{{- define "dgate.https" -}}
{{- $forController := and (include "dgate.controller" .) .Values.controller.https -}}
{{- if or $forController (hasKey (.Values.config.proxy | default dict) "tls") }}true{{ end -}}
{{- end -}}

{{/* Listener addresses by configuration section, as JSON. */}}
{{- define "dgate.listeners" -}}
{{- $host := include "dgate.host" . -}}
{{- $http := print $host ":" (include "dgate.httpPort" .) -}}
{{- $https := print $host ":" (include "dgate.httpsPort" .) -}}
{{- $listeners := dict "http" (list $http) "tls" (list $https) "streams" list -}}
{{- range concat (include "dgate.extraPorts" . | fromJsonArray) (include "dgate.sparePorts" . | fromJsonArray) -}}
  {{- $section := get (dict "HTTP" "http" "HTTPS" "tls" "TCP" "streams" "TLS" "streams") .protocol -}}
  {{- $_ := set $listeners $section (append (get $listeners $section) (print $host ":" .containerPort)) -}}
{{- end -}}
{{- toJson $listeners -}}
{{- end -}}

{{/* Formats addresses as a setting: a string for one address, otherwise a list. */}}
{{- define "dgate.addresses" -}}
{{- eq (len .) 1 | ternary (first .) . | toJson -}}
{{- end -}}

{{/* Not empty if the gateway serves HTTP/3. */}}
{{- define "dgate.http3" -}}
{{- if (((.Values.config.proxy).tls).http3) }}true{{ end -}}
{{- end -}}

{{/* The settings that the chart manages. */}}
{{- define "dgate.settings" -}}
{{- $host := include "dgate.host" . -}}
{{- $listeners := include "dgate.listeners" . | fromJson -}}
{{- $admin := .Values.config.admin | default dict -}}
{{- $controller := include "dgate.controller" . -}}
version: 1
reload: watch
proxy:
  listen: {{ include "dgate.addresses" $listeners.http }}
  drain_delay: {{ .Values.shutdown.drainSeconds }}s
  shutdown_timeout: {{ .Values.shutdown.timeoutSeconds }}s
  {{- if include "dgate.https" . }}
  tls: { listen: {{ include "dgate.addresses" $listeners.tls }} }
  {{- end }}
  {{- with $listeners.streams }}
  streams: { listen: {{ toJson . }} }
  {{- end }}
admin:
  listen: "{{ .Values.admin.expose | ternary $host "127.0.0.1" }}:9080"
  status_listen: "{{ $host }}:9081"
  {{- if include "dgate.hasAdminKey" . }}
  auth: { type: key, keys: {{ include "dgate.adminKeys" . }} }
  {{- end }}
  {{- if and $controller $admin.allow }}
  allow: {{ append $admin.allow "127.0.0.1" | toJson }}
  {{- end }}
  {{- if and (eq .Values.mode "stateless") (not $controller) }}
  # A change would apply to only one pod, and be lost when that pod is replaced.
  watch_only: true
  {{- end }}
{{- if ne .Values.mode "stateless" }}
# Use a subdirectory, because root owns the mount point and the gateway cannot chmod it.
storage: { path: /var/lib/dgate/data }
{{- end }}
{{- if (.Values.counters).existingSecret }}
counters: { redis: "${COUNTERS_REDIS_URL}" }
{{- else if (.Values.counters).redis }}
counters: { redis: {{ toJson .Values.counters.redis }} }
{{- end }}
{{- if eq .Values.mode "cluster" }}
cluster:
  listen: "{{ $host }}:9090"
  seeds: ["{{ include "dgate.seed" . }}:9090"]
  expect: {{ .Values.cluster.voters }}
  tls: { ca_cert_file: cluster/ca.crt, cert_file: cluster/tls.crt, key_file: cluster/tls.key }
{{- end }}
{{- end -}}

{{/* The settings for the controller that `config` may change. */}}
{{- define "dgate.controllerDefaults" -}}
# Enough for 10,000 resources, even if each is a certificate with its chain.
admin: { max_body: 256MiB }
proxy:
  port_mapping: true
{{- if include "dgate.https" . }}
  tls: { self_signed: true, public_port: {{ .Values.service.tlsPort }} }
{{- end }}
{{- end -}}

{{/* The configuration file. */}}
{{- define "dgate.config" -}}
{{- $config := deepCopy .Values.config -}}
{{- if include "dgate.controller" . -}}
  {{- $config = mergeOverwrite (include "dgate.controllerDefaults" . | fromYaml) $config -}}
{{- end -}}
{{- /* Helm reads YAML 1.1, in which the key `on` means `true`. */ -}}
{{- range $service := dig "resources" "services" list $config -}}
  {{- range $section := list $service.retry $service.load_balancer -}}
    {{- if and (kindIs "map" $section) (hasKey $section "true") -}}
      {{- $_ := unset (set $section "on" (get $section "true")) "true" -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- mergeOverwrite $config (include "dgate.settings" . | fromYaml) | toYaml -}}
{{- end -}}

{{/* A checksum of the settings that a reload does not apply. */}}
{{- define "dgate.restartChecksum" -}}
{{- $config := include "dgate.config" . | fromYaml -}}
{{- list
  (pick $config "node" "storage" "cluster" "counters")
  (pick ($config.log | default dict) "format")
  (pick ($config.metrics | default dict) "max_routes")
  (pick $config.admin "listen" "status_listen" "tls")
  (pick $config.proxy "listen" "workers" "socket_mode")
  (pick ($config.proxy.tls | default dict) "listen" "self_signed" "http3")
  | toJson | sha256sum -}}
{{- end -}}
