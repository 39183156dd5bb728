apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "ringfort.name" . }}
  labels:
    {{- include "ringfort.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "ringfort.nodes" . }}
  replicas: {{ .Values.replicas }}
  # No node is ready before most of them are there.
  podManagementPolicy: Parallel
  # Time for a node that was replaced to catch up, before the next one is.
  minReadySeconds: 10
  selector:
    matchLabels:
      {{- include "ringfort.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "ringfort.labels" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "ringfort.name" . }}
      # The variables that describe services would look like settings.
      enableServiceLinks: false
      # For the drain, and then for an orderly end.
      terminationGracePeriodSeconds: {{ add .Values.drain.timeout 30 }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        {{- range $key := list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
        - maxSkew: 1
          topologyKey: {{ $key }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "ringfort.selector" $ | nindent 14 }}
        {{- end }}
      containers:
        - name: ringfort
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [serve]
          env:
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
              value: {{ .Values.tls.authClients | quote }}
            {{- end }}
            # For the copies that replicas outside get, which may be as large as all data.
            - name: TMPDIR
              value: /data
            {{- with include "ringfort.adminScope" . }}
            # With `cluster`, CONFIG SET and CLIENT LIST, KILL and PAUSE cover all pods, whichever one the Service picks.
            - name: RINGFORT_ADMIN_SCOPE
              value: {{ . }}
            {{- end }}
            {{- range $name, $value := .Values.settings }}
            - name: RINGFORT_{{ $name | upper | replace "-" "_" }}
              value: {{ $value | toString | quote }}
            {{- end }}
          ports:
            {{- include "ringfort.ports" . | nindent 12 }}
            - name: nodes
              containerPort: 16379
          # A node that waits for others, or reads its data, is alive and not ready.
          livenessProbe:
            httpGet:
              path: /healthz
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            preStop:
              exec:
                command: [ringfort, kubernetes, pre-stop, --timeout, {{ .Values.drain.timeout }}s]
          {{- with .Values.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /data
            - name: secrets
              mountPath: /etc/ringfort/secrets
              readOnly: true
            {{- if .Values.tls.clients }}
            - name: tls-clients
              mountPath: /etc/ringfort/tls-clients
              readOnly: true
            {{- end }}
            {{- if .Values.tls.nodes }}
            - name: tls-nodes
              mountPath: /etc/ringfort/tls-nodes
              readOnly: true
            {{- end }}
      volumes:
        - name: secrets
          secret:
            secretName: {{ include "ringfort.secret" . }}
            defaultMode: 0440
        {{- if .Values.tls.clients }}
        - name: tls-clients
          secret:
            secretName: {{ .Values.tls.clients }}
            defaultMode: 0440
        {{- end }}
        {{- if .Values.tls.nodes }}
        - name: tls-nodes
          secret:
            secretName: {{ .Values.tls.nodes }}
            defaultMode: 0440
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
