{{- define "ringfort.name" -}}
{{- if contains .Chart.Name .Release.Name }}{{ .Release.Name | trunc 40 | trimSuffix "-" }}{{ else }}{{ printf "%s-%s" .Release.Name .Chart.Name | trunc 40 | trimSuffix "-" }}{{ end }}
{{- end }}

{{/* The headless Service, by which each pod has a name. */}}
{{- define "ringfort.nodes" -}}
{{ include "ringfort.name" . }}-nodes
{{- end }}

{{- define "ringfort.secret" -}}
{{ .Values.auth.existingSecret | default (include "ringfort.name" .) }}
{{- end }}

{{- define "ringfort.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* Empty for no. `serviceAccount` is absent under --reuse-values from an older chart. */}}
{{- define "ringfort.createsServiceAccount" -}}
{{ if dig "create" true (.Values.serviceAccount | default dict) }}yes{{ end }}
{{- end }}

{{- define "ringfort.serviceAccount" -}}
{{ (.Values.serviceAccount).name | default (empty (include "ringfort.createsServiceAccount" .) | ternary "default" (include "ringfort.name" .)) }}
{{- end }}

{{- define "ringfort.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "ringfort.labels" -}}
{{ include "ringfort.selector" . }}
app.kubernetes.io/version: {{ .Values.image.tag | default .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* How many nodes form the cluster at first. More join later, also while these are started again. */}}
{{- define "ringfort.founders" -}}
{{- $replicas := include "ringfort.replicas" . | fromJson }}
{{- min 3 ($replicas.value | default $replicas.count | default 3) }}
{{- end }}

{{- define "ringfort.join" -}}
{{- $pods := list }}
{{- range $number := until (include "ringfort.founders" . | int) }}
{{- $pods = append $pods (printf "%s-%d.%s:16379" (include "ringfort.name" $) $number (include "ringfort.nodes" $)) }}
{{- end }}
{{- join "," $pods }}
{{- end }}

{{/* What clients and operators may reach. */}}
{{- define "ringfort.open" -}}
{{- $ports := dict "redis" 6379 "cluster" 7379 "http" 8379 }}
{{- if .Values.tls.clients }}{{ $ports = merge $ports (dict "redis-tls" 6380 "cluster-tls" 7380 "https" 8380) }}{{ end }}
{{- if (.Values.sentinel).enabled }}
  {{- $_ := set $ports "sentinel" 26379 }}
  {{- if .Values.tls.clients }}{{ $_ := set $ports "sentinel-tls" 26380 }}{{ end }}
{{- end }}
{{- toJson $ports }}
{{- end }}

{{- define "ringfort.ports" -}}
{{- range $name, $port := include "ringfort.open" . | fromJson }}
- name: {{ $name }}
  containerPort: {{ $port }}
{{- end }}
{{- end }}

{{/* The admin-scope that the chart chooses: `cluster` for a new install, and for an upgrade whatever the release has. Empty: none. */}}
{{- define "ringfort.adminScope" -}}
{{- if not (kindIs "invalid" (index (.Values.settings | default dict) "admin-scope")) }}
{{- else if .Release.IsInstall }}cluster
{{- else }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "ringfort.name" .) }}
{{- range dig "spec" "template" "spec" "containers" list $running }}
{{- range .env }}{{ if eq .name "RINGFORT_ADMIN_SCOPE" }}{{ .value }}{{ end }}{{ end }}
{{- end }}
{{- end }}
{{- end }}

{{/* A running release keeps its readiness path until its image changes, so that a new chart alone restarts no pod. */}}
{{- define "ringfort.readinessPath" -}}
{{- $path := "/readyz?caught-up" }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "ringfort.name" .) }}
{{- range dig "spec" "template" "spec" "containers" list $running }}
{{- if eq .image (include "ringfort.image" $) }}{{ $path = dig "readinessProbe" "httpGet" "path" $path . }}{{ end }}
{{- end }}
{{- $path }}
{{- end }}
