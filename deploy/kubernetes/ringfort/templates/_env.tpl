{{/* The container's environment: the chart's own variables, then `extraEnv`, then `settings`. No name appears twice: server-side apply rejects that. */}}
{{- define "ringfort.env" -}}
{{- $given := list }}
{{- range .Values.extraEnv }}
  {{- $variable := deepCopy . }}
  {{- if and (hasKey . "value") (hasPrefix "RINGFORT_" .name) (kindIs "bool" .value) }}
    {{- $_ := set $variable "value" (include "ringfort.setting" (list (trimPrefix "RINGFORT_" .name | lower | replace "_" "-") .value)) }}
  {{- else if hasKey . "value" }}
    {{- $_ := set $variable "value" (include "ringfort.text" (list .name .value)) }}
  {{- end }}
  {{- $given = append $given $variable }}
{{- end }}
{{- $settings := list }}
{{- range $name, $text := include "ringfort.settings" . | fromJson }}
  {{- $settings = append $settings (dict "name" (include "ringfort.variable" $name) "value" $text) }}
{{- end }}
{{- $names := list }}
{{- range concat $given $settings }}
  {{- if has .name (concat $names (list "POD_NAME" "POD_NAMESPACE")) }}
    {{- fail (printf "extraEnv: %s is already set, by the chart, by settings or by another entry" .name) }}
  {{- end }}
  {{- $names = append $names .name }}
{{- end }}
{{- $defaults := list }}
{{- range include "ringfort.defaultEnv" . | fromYamlArray }}
  {{- if not (has .name $names) }}{{ $defaults = append $defaults . }}{{ end }}
{{- end }}
{{- concat $defaults $given | toYaml }}
{{- range $settings }}
- name: {{ .name }}
  value: {{ quote .value }}
{{- end }}
{{- end }}

{{/*
The container's arguments. Two kinds of settings are passed as flags too, because their variables may have no effect:
- An empty latency-tracking-info-percentiles. A node ignores empty variables, and only for this setting does that change the meaning.
- One that replaces a variable of the chart. Older charts listed both, and the client-side patch that removes one of them removes the other too.
*/}}
{{- define "ringfort.args" -}}
{{- $own := dict }}
{{- range include "ringfort.defaultEnv" . | fromYamlArray }}{{ $_ := set $own .name true }}{{ end }}
{{- $args := list "serve" }}
{{- range $name, $text := include "ringfort.settings" . | fromJson }}
  {{- if empty $text | ternary (eq $name "latency-tracking-info-percentiles") (hasKey $own (include "ringfort.variable" $name)) }}
    {{- $args = append $args (printf "--%s=%s" $name $text) }}
  {{- end }}
{{- end }}
{{- toJson $args }}
{{- end }}

{{- define "ringfort.variable" -}}
RINGFORT_{{ . | upper | replace "-" "_" }}
{{- end }}

{{/* `settings` as a JSON object of strings, without those that are null. Kubernetes reduces $$ to $, so that is escaped. */}}
{{- define "ringfort.settings" -}}
{{- $texts := dict }}
{{- range $name, $value := .Values.settings }}
  {{- if not (kindIs "invalid" $value) }}
    {{- $_ := set $texts $name (include "ringfort.setting" (list $name $value) | replace "$$" "$$$$") }}
  {{- end }}
{{- end }}
{{- toJson $texts }}
{{- end }}

{{/*
(list NAME VALUE): a setting's value as a node reads it. YAML has already turned yes, no, on and off into booleans.
Lists are joined as in the node's TOML file.
*/}}
{{- define "ringfort.setting" -}}
{{- $name := first . }}
{{- $value := last . }}
{{- if kindIs "slice" $value }}
  {{- $items := list }}
  {{- range $value }}{{ $items = append $items (include "ringfort.setting" (list $name .)) }}{{ end }}
  {{- join (has $name (list "user" "rename-command") | ternary "\n" " ") $items }}
{{- else if and (eq $name "unixsocketperm") (kindIs "float64" $value) (gt (int $value) 0) (lt (int $value) 512) }}
  {{- fail "unixsocketperm: YAML converts a number with a leading zero from octal: put it in quotes" }}
{{- else if not (kindIs "bool" $value) }}
  {{- include "ringfort.text" . }}
{{- else if regexMatch "^(zone|masteruser|masterauth|.*-pass)$" $name }}
  {{- fail (printf "%s is text, but YAML read its value as a boolean: put it in quotes, or use --set-string" $name) }}
{{- else if $value }}yes
{{- else if eq $name "tls-auth-clients-user" }}off
{{- else }}no
{{- end }}
{{- end }}

{{/* (list NAME VALUE): a scalar as text. Helm reads numbers as floats, which print with an exponent and are exact only below 2^53. */}}
{{- define "ringfort.text" -}}
{{- $value := last . }}
{{- if not (kindIs "float64" $value) }}
  {{- toString $value }}
{{- else if or (ge $value 9007199254740992.0) (le $value -9007199254740992.0) }}
  {{- fail (printf "%s: Helm rounds a number of this size: put it in quotes, or use --set-string" (first .)) }}
{{- else }}
  {{- toJson $value }}
{{- end }}
{{- end }}

{{/* Labels or annotations. Kubernetes accepts only strings as their values. */}}
{{- define "ringfort.strings" -}}
{{- $strings := dict }}
{{- range $name, $value := . }}{{ $_ := set $strings $name (include "ringfort.text" (list $name $value)) }}{{ end }}
{{- toYaml $strings }}
{{- end }}

{{/* The variables that the chart sets unless `settings` or `extraEnv` does. */}}
{{- define "ringfort.defaultEnv" -}}
- name: POD_NAME
  valueFrom:
    fieldRef:
      fieldPath: metadata.name
- name: POD_NAMESPACE
  valueFrom:
    fieldRef:
      fieldPath: metadata.namespace
# Kubernetes 1.35 and newer know it here; elsewhere it is empty, and each node counts as a zone.
- name: RINGFORT_ZONE
  valueFrom:
    fieldRef:
      fieldPath: metadata.labels['topology.kubernetes.io/zone']
# Pods change their addresses and keep their names.
- name: RINGFORT_ANNOUNCE_HOST
  value: $(POD_NAME).{{ include "ringfort.nodes" . }}.$(POD_NAMESPACE).svc
- name: RINGFORT_JOIN
  value: {{ include "ringfort.join" . }}
- name: RINGFORT_BOOTSTRAP_EXPECT
  value: {{ include "ringfort.founders" . | quote }}
- name: RINGFORT_BIND
  value: "* -::*"
- name: RINGFORT_HTTP_BIND
  value: "* -::*"
- name: RINGFORT_PEER_BIND
  value: "* -::*"
- name: RINGFORT_DIR
  value: /data
- name: RINGFORT_REQUIREPASS_FILE
  value: /etc/ringfort/secrets/password
{{- if .Values.tls.nodes }}
- name: RINGFORT_PEER_TLS_CERT_FILE
  value: /etc/ringfort/tls-nodes/tls.crt
- name: RINGFORT_PEER_TLS_KEY_FILE
  value: /etc/ringfort/tls-nodes/tls.key
- name: RINGFORT_PEER_TLS_CA_FILE
  value: /etc/ringfort/tls-nodes/ca.crt
{{- else }}
- name: RINGFORT_CLUSTER_SECRET_FILE
  value: /etc/ringfort/secrets/cluster-secret
{{- end }}
{{- if .Values.tls.clients }}
- name: RINGFORT_TLS_PORT
  value: "6380"
- name: RINGFORT_TLS_CLUSTER_PORT
  value: "7380"
- name: RINGFORT_TLS_HTTP_PORT
  value: "8380"
- name: RINGFORT_TLS_CERT_FILE
  value: /etc/ringfort/tls-clients/tls.crt
- name: RINGFORT_TLS_KEY_FILE
  value: /etc/ringfort/tls-clients/tls.key
- name: RINGFORT_TLS_CA_CERT_FILE
  value: /etc/ringfort/tls-clients/ca.crt
- name: RINGFORT_TLS_AUTH_CLIENTS
  value: {{ include "ringfort.setting" (list "tls-auth-clients" .Values.tls.authClients) | quote }}
{{- end }}
{{- if (.Values.sentinel).enabled }}
- name: RINGFORT_SENTINEL_PORT
  value: "26379"
{{- if .Values.tls.clients }}
- name: RINGFORT_TLS_SENTINEL_PORT
  value: "26380"
{{- end }}
{{- end }}
# For the copies that replicas outside get, which may be as large as all data.
- name: TMPDIR
  value: /data
{{- with include "ringfort.adminScope" . }}
# With `cluster`, CONFIG SET and CLIENT LIST, KILL and PAUSE cover all pods, whichever one the Service picks.
- name: RINGFORT_ADMIN_SCOPE
  value: {{ . }}
{{- end }}
{{- end }}
