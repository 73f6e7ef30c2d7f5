{{- define "dgate.host" -}}
{{ .Values.ipv6 | ternary "[::]" "0.0.0.0" }}
{{- end -}}

{{/* Not empty if the gateway serves HTTP/3. */}}
{{- define "dgate.http3" -}}
{{- if (((.Values.config.proxy).tls).http3) }}true{{ end -}}
{{- end -}}

{{/* The settings that belong to the chart. */}}
{{- define "dgate.settings" -}}
{{- $host := include "dgate.host" . -}}
version: 1
reload: watch
proxy:
  listen: "{{ $host }}:8080"
  drain_delay: {{ .Values.shutdown.drainSeconds }}s
  shutdown_timeout: {{ .Values.shutdown.timeoutSeconds }}s
  {{- if hasKey (.Values.config.proxy | default dict) "tls" }}
  tls: { listen: "{{ $host }}:8443" }
  {{- end }}
admin:
  listen: "{{ .Values.admin.expose | ternary $host "127.0.0.1" }}:9080"
  status_listen: "{{ $host }}:9081"
  {{- if include "dgate.adminSecret" . }}
  auth: { type: key, keys: [{ name: admin, key: "${DGATE_ADMIN_KEY}" }] }
  {{- end }}
  {{- if eq .Values.mode "stateless" }}
  # A change would reach one pod only, and end with it.
  watch_only: true
  {{- else }}
# The top folder of a volume belongs to root, so the gateway could not close it to other users.
storage: { path: /var/lib/dgate/data }
  {{- end }}
{{- if eq .Values.mode "cluster" }}
cluster:
  listen: "{{ $host }}:9090"
  seeds: ["{{ include "dgate.seed" . }}:9090"]
  expect: {{ .Values.cluster.voters }}
  tls: { ca_cert_file: cluster/ca.crt, cert_file: cluster/tls.crt, key_file: cluster/tls.key }
{{- end }}
{{- end -}}

{{/* The configuration file. */}}
{{- define "dgate.config" -}}
{{- $config := deepCopy .Values.config -}}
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
  (pick $config "node" "storage" "cluster")
  (pick ($config.log | default dict) "format")
  (pick $config.admin "listen" "status_listen" "tls")
  (pick $config.proxy "listen" "workers" "socket_mode")
  (pick ($config.proxy.tls | default dict) "listen" "self_signed" "http3")
  | toJson | sha256sum -}}
{{- end -}}
