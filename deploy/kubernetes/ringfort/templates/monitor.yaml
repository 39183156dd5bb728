{{- if .Values.monitoring.serviceMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "ringfort.name" . }}
  labels:
    {{- include "ringfort.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}
    {{- include "ringfort.strings" . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "ringfort.selector" . | nindent 6 }}
      # The other Service has the same pods.
      app.kubernetes.io/component: nodes
  endpoints:
    - port: http
      path: /metrics
      authorization:
        credentials:
          name: {{ include "ringfort.secret" . }}
          key: password
      interval: {{ .Values.monitoring.interval }}
{{- end }}
